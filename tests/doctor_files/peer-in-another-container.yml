good:
  files:
    docker-compose.yml:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: 'services:'
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: '  broker0:'
        controllerDLegerSelfId=n0: '    image: apache/rocketmq:4.9.7'
        controllerStorePath=/srv/rocketmq/controller:
          - '    volumes: [./n0.conf:/etc/rocketmq/broker.conf]'
          - '    command: sh mqbroker -c /etc/rocketmq/broker.conf'
          - '  broker1:'
          - '    image: apache/rocketmq:4.9.7'
          - '    volumes: [./n1.conf:/etc/rocketmq/broker.conf]'
          - '    command: sh mqbroker -c /etc/rocketmq/broker.conf'
          - '  broker2:'
          - '    image: apache/rocketmq:4.9.7'
          - '    volumes: [./n2.conf:/etc/rocketmq/broker.conf]'
          - '    command: sh mqbroker -c /etc/rocketmq/broker.conf'
    n0.conf:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: brokerName=RaftNode00
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: brokerId=1
        controllerDLegerSelfId=n0: brokerRole=SLAVE
        controllerStorePath=/srv/rocketmq/controller:
          - namesrvAddr=10.0.0.9:9876
          - enableDLegerCommitLog=true
          - dLegerGroup=RaftNode00
          - dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911
          - dLegerSelfId=n0
          - sendMessageThreadPoolNums=4
    n1.conf:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: brokerName=RaftNode00
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: brokerId=2
        controllerDLegerSelfId=n0: brokerRole=SLAVE
        controllerStorePath=/srv/rocketmq/controller:
          - namesrvAddr=10.0.0.9:9876
          - enableDLegerCommitLog=true
          - dLegerGroup=RaftNode00
          - dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911
          - dLegerSelfId=n1
          - sendMessageThreadPoolNums=4
    n2.conf:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: brokerName=RaftNode00
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: brokerId=3
        controllerDLegerSelfId=n0: brokerRole=SLAVE
        controllerStorePath=/srv/rocketmq/controller:
          - namesrvAddr=10.0.0.9:9876
          - enableDLegerCommitLog=true
          - dLegerGroup=RaftNode00
          - dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911
          - dLegerSelfId=n2
          - sendMessageThreadPoolNums=4
bad:
  files:
    docker-compose.yml: {base: good}
    n0.conf:
      base: good
      replace:
        dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911: dLegerPeers=n0-broker0:40911;n1-broker2:40911;n2-broker1:40911
    n1.conf:
      base: good
      replace:
        dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911: dLegerPeers=n0-broker0:40911;n1-broker2:40911;n2-broker1:40911
    n2.conf:
      base: good
      replace:
        dLegerPeers=n0-broker0:40911;n1-broker1:40911;n2-broker2:40911: dLegerPeers=n0-broker0:40911;n1-broker2:40911;n2-broker1:40911
  at: ['n1.conf:7', 'n2.conf:7']
