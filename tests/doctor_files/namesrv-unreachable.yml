good:
  files:
    broker.conf: {base: n0.conf}
  network: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:4']
  network:
    failures:
      10.0.0.2:9876: no answer to the connection request
