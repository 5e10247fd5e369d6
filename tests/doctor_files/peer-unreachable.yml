good:
  files:
    broker.conf: {base: n0.conf}
  network: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:10']
  network:
    failures:
      10.0.0.2:40912: Connection refused
