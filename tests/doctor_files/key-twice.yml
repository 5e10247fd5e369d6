good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - fileReservedTime=72
bad:
  files:
    broker.conf:
      base: good
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - fileReservedTime=48
  at: ['broker.conf:14']
