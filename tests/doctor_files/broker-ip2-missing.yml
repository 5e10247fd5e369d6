good:
  files:
    a/broker.conf: |
      brokerName=broker-a
      brokerId=0
      brokerRole=ASYNC_MASTER
      namesrvAddr=10.0.0.9:9876
      brokerIP1=10.0.0.1
      brokerIP2=10.0.0.1
    a/docker-compose.yml: {base: docker-compose.yml}
    b/broker.conf: |
      brokerName=broker-a
      brokerId=1
      brokerRole=SLAVE
      namesrvAddr=10.0.0.9:9876
      brokerIP1=10.0.0.2
    b/docker-compose.yml: {base: docker-compose.yml}
bad:
  files:
    a/broker.conf:
      base: good
      remove:
        - brokerIP2=10.0.0.1
    a/docker-compose.yml: {base: docker-compose.yml}
    b/broker.conf: {base: good}
    b/docker-compose.yml: {base: docker-compose.yml}
  at: ['a/broker.conf:5']
