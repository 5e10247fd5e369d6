good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        brokerIP1=10.0.0.1: brokerIP1=10.0.0.2
  at: ['broker.conf:5']
