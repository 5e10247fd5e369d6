good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16: sendMessageThreadPoolNums=1
  at: ['broker.conf:12']
