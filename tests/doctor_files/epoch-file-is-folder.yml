good:
  files:
    broker.conf:
      base: controller-mode.conf
      replace:
        storePathRootDir=/srv/rocketmq/store:
          - storePathRootDir=/srv/rocketmq/store
          - storePathEpochFile=/srv/rocketmq/store/epochFileCheckpoint
        enableControllerMode=true:
          - enableControllerMode=true
          - controllerAddr=10.0.0.1:9878
      remove:
        - controllerAddr=10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878
bad:
  files:
    broker.conf:
      base: good
      replace:
        storePathEpochFile=/srv/rocketmq/store/epochFileCheckpoint: storePathEpochFile=/srv/rocketmq/store
  at: ['broker.conf:5']
