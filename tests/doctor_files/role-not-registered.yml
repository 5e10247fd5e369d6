good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - forceRegister=true
bad:
  files:
    broker.conf:
      base: good
      replace:
        forceRegister=true: forceRegister=false
  at: ['broker.conf:13']
