good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: brokerClusterName=RaftCluster
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: brokerName=RaftNode00
        controllerDLegerSelfId=n0: listenPort=30911
        controllerStorePath=/srv/rocketmq/controller:
          - namesrvAddr=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876
          - brokerIP1=host.docker.internal
          - storePathRootDir=/srv/rocketmq/n0/store
          - storePathCommitLog=/srv/rocketmq/n0/store/commitlog
          - sendMessageThreadPoolNums=16
          - brokerRole=ASYNC_MASTER
          - brokerId=0
  at: ['broker.conf:5']
