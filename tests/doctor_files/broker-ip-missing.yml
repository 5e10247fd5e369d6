good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      remove:
        - brokerIP1=10.0.0.1
  at: ['broker.conf:1']
