good:
  files:
    controller.conf:
      base: controller-mode.conf
      replace:
        enableControllerMode=true:
          - enableControllerMode=true
          - controllerAddr=10.0.0.1:9878
      remove:
        - controllerAddr=10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878
    sync.conf: |
      brokerName=broker-b
      brokerIP1=10.0.0.2
      namesrvAddr=10.0.0.1:9876
      storePathRootDir=/srv/rocketmq/store
      brokerRole=SYNC_MASTER
      inSyncReplicas=2
  version: 5.3.2
bad:
  files:
    controller.conf:
      base: good
      remove:
        - allAckInSyncStateSet=true
    sync.conf:
      base: good
      remove:
        - inSyncReplicas=2
  version: 5.3.2
  at: ['controller.conf:5', 'sync.conf:5']
