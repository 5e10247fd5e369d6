good:
  files:
    broker.conf: {base: controller-mode.conf}
bad:
  files:
    broker.conf:
      base: controller-mode.conf
      remove:
        - brokerName=broker-a
  at: ['broker.conf:1']
