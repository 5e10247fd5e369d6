good:
  files:
    broker.conf: |
      brokerName=broker-a
      brokerIP1=10.0.0.1
      storePathRootDir=D:\\kit\\store
bad:
  files:
    broker.conf:
      base: good
      replace:
        storePathRootDir=D:\\kit\\store: storePathRootDir=D:\kit\store
  at: ['broker.conf:3']
