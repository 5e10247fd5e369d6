good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - deleteWhen=04;16
bad:
  files:
    broker.conf:
      base: good
      replace:
        deleteWhen=04;16: deleteWhen=4am
  at: ['broker.conf:13']
