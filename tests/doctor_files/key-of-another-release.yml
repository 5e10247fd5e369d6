good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - enableBatchPush=true
  version: 4.9.8
bad:
  files:
    broker.conf: {base: good}
  at: ['broker.conf:13']
  version: 4.5.1
