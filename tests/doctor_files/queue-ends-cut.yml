good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - recheckReputOffsetFromCq=true
  version: 5.3.2
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:8']
  version: 5.3.2
