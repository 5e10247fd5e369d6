good:
  files:
    n0/broker.conf:
      base: n0.conf
      replace:
        brokerName=RaftNode00:
          - brokerName=RaftNode00
          - brokerIP1=10.0.0.1
          - brokerRole=SLAVE
          - brokerId=1
        brokerIP1=10.0.0.1: storePathRootDir=/data/rocketmq/store
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911
        brokerRole=SLAVE: aclEnable=true
      remove:
        - storePathRootDir=/srv/rocketmq/n0/store
        - storePathCommitLog=/srv/rocketmq/n0/store/commitlog
        - brokerId=1
    n0/plain_acl.yml: {base: plain_acl.yml}
    n1/broker.conf:
      base: n1.conf
      replace:
        listenPort=30921:
          - brokerIP1=10.0.0.2
          - brokerRole=SLAVE
          - brokerId=2
          - listenPort=30911
        brokerIP1=10.0.0.2: storePathRootDir=/data/rocketmq/store
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911
        brokerRole=SLAVE: aclEnable=true
      remove:
        - storePathRootDir=/srv/rocketmq/n1/store
        - storePathCommitLog=/srv/rocketmq/n1/store/commitlog
        - brokerId=2
    n1/plain_acl.yml: {base: plain_acl.yml}
    n2/broker.conf:
      base: n2.conf
      replace:
        listenPort=30931:
          - brokerIP1=10.0.0.3
          - brokerRole=SLAVE
          - brokerId=3
          - listenPort=30911
        brokerIP1=10.0.0.3: storePathRootDir=/data/rocketmq/store
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40911;n2-10.0.0.3:40911
        brokerRole=SLAVE: aclEnable=true
      remove:
        - storePathRootDir=/srv/rocketmq/n2/store
        - storePathCommitLog=/srv/rocketmq/n2/store/commitlog
        - brokerId=3
    n2/plain_acl.yml: {base: plain_acl.yml}
bad:
  files:
    n0/broker.conf: {base: good}
    n0/plain_acl.yml: {base: plain_acl.yml}
    n1/broker.conf: {base: good}
    n1/plain_acl.yml:
      base: plain_acl.yml
      remove:
        - '- accessKey: billing-service'
        - '  secretKey: a-secret-of-billing'
        - '  defaultTopicPerm: PUB|SUB'
        - '  defaultGroupPerm: SUB'
    n2/broker.conf: {base: good}
    n2/plain_acl.yml:
      base: plain_acl.yml
      remove:
        - '- accessKey: billing-service'
        - '  secretKey: a-secret-of-billing'
        - '  defaultTopicPerm: PUB|SUB'
        - '  defaultGroupPerm: SUB'
  at: ['n1/plain_acl.yml:1', 'n2/plain_acl.yml:1']
