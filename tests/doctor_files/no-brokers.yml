good:
  files:
    broker.conf: {base: n0-loopback.conf}
    namesrv.conf: |
      listenPort=9876
bad:
  files:
    namesrv.conf: {base: good}
  at: ['namesrv.conf:1']
