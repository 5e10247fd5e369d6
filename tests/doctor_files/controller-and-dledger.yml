good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      append:
        - enableControllerMode=true
  at: ['broker.conf:15']
