services:
  broker:
    image: apache/rocketmq:5.3.2
    ports: [10911:10911, 10912:10912]
    volumes: [./broker.conf:/etc/rocketmq/broker.conf]
    command: sh mqbroker -c /etc/rocketmq/broker.conf
