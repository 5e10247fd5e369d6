good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        listenPort=30911: listenPort=99999
  at: ['broker.conf:3']
