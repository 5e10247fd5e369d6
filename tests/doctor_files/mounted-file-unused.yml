good:
  files:
    broker.conf: |
      brokerName=broker-a
      brokerIP1=10.0.0.1
      storePathRootDir=/home/rocketmq/store
    docker-compose.yml: |
      services:
        broker:
          image: apache/rocketmq:5.1.4
          volumes:
            - ./broker.conf:/home/rocketmq/rocketmq-5.1.4/conf/broker.conf
          command: sh mqbroker -n 10.0.0.9:9876 -c /home/rocketmq/rocketmq-5.1.4/conf/broker.conf
bad:
  files:
    broker.conf: {base: good}
    docker-compose.yml:
      base: good
      replace:
        '    command: sh mqbroker -n 10.0.0.9:9876 -c /home/rocketmq/rocketmq-5.1.4/conf/broker.conf': '    command: sh mqbroker -n 10.0.0.9:9876'
  at: ['docker-compose.yml:2']
