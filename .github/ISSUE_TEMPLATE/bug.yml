name: Bug report
description: rmqkit does something wrong, or you disagree with a verdict.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        If a run FAILED, first look for its cause in `docs/known-bugs.md`: it may be a bug in RocketMQ.
        Do not report a vulnerability here. `SECURITY.md` explains how to report one in private.
  - type: textarea
    id: problem
    attributes:
      label: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: output
    attributes:
      label: Command and output
      description: The command or test that you ran, and everything that it printed.
      render: text
    validations:
      required: true
  - type: textarea
    id: versions
    attributes:
      label: Versions
      description: The output of `rmqkit --version` and `python3 --version`. Also name your RocketMQ version, your operating system, and your Docker or Java version.
    validations:
      required: true
  - type: textarea
    id: saved-run
    attributes:
      label: Saved run
      description: If rmqkit saved the run, attach its folder as an archive. Check it for private data first, because it can contain logs, addresses and messages.
