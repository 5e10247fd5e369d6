good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - transientStorePoolEnable=false
bad:
  files:
    broker.conf:
      base: good
      replace:
        transientStorePoolEnable=false: transientStorePoolEnable=true
  at: ['broker.conf:13']
