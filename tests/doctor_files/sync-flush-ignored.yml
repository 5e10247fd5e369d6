good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - flushDiskType=ASYNC_FLUSH
bad:
  files:
    broker.conf:
      base: good
      replace:
        flushDiskType=ASYNC_FLUSH: flushDiskType=SYNC_FLUSH
  at: ['broker.conf:13']
