good:
  files:
    broker.conf:
      base: n0.conf
      remove:
        - brokerClusterName=RaftCluster
    controller-mode.conf: |
      brokerName=broker-a
      brokerIP1=10.0.0.2
      namesrvAddr=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876
      storePathRootDir=/srv/rocketmq/a/store
      allAckInSyncStateSet=true
      controllerAddr=10.0.0.1:9878;10.0.0.2:9878;10.0.0.3:9878
      enableControllerMode=true
bad:
  files:
    broker.conf:
      base: good
      remove:
        - enableDLegerCommitLog=true
    controller-mode.conf:
      base: good
      replace:
        enableControllerMode=true: 'enableControllerMode=true # since 5.0'
  also: [value-unreadable]
  at: ['broker.conf:1', 'controller-mode.conf:7']
