good:
  files:
    flushed.conf: |
      brokerName=broker-a
      brokerIP1=10.0.0.1
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
      flushDiskType=SYNC_FLUSH
    replicated.conf: |
      brokerName=broker-b
      brokerIP1=10.0.0.2
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
      brokerRole=SYNC_MASTER
      inSyncReplicas=2
    slave.conf: |
      brokerName=broker-b
      brokerIP1=10.0.0.3
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
      brokerRole=SLAVE
      brokerId=1
  version: 5.3.2
bad:
  files:
    async.conf: |
      brokerName=broker-b
      brokerIP1=10.0.0.2
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
      flushDiskType=ASYNC_FLUSH
    default.conf: |
      brokerName=broker-a
      brokerIP1=10.0.0.1
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
  version: 5.3.2
  at: ['async.conf:5', 'default.conf:1']
