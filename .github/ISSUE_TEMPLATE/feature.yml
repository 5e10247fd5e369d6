name: Feature request
description: Suggest a fault, a check, a fixture or another improvement.
labels: [enhancement]
body:
  - type: textarea
    id: goal
    attributes:
      label: What do you want to test or do?
      description: Also say how you do it today, and which RocketMQ version and replication mode you use.
    validations:
      required: true
  - type: textarea
    id: proposal
    attributes:
      label: What would help?
      description: For example, the command or the test that you would like to write.
