good:
  files:
    broker.conf: {base: n0.conf}
  machine:
    stores: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:5']
  machine:
    addresses: [127.0.0.1, 10.0.0.77]
    stores: {}
