good:
  files:
    broker.conf: |
      brokerName=broker-b
      brokerIP1=10.0.0.11
      listenPort=10931
    docker-compose.yml:
      base: docker-compose.yml
      replace:
        '    ports: [10911:10911, 10912:10912]': '    command: sh mqbroker -c /etc/rocketmq/broker.conf -n namesrv:9876'
        '    volumes: [./broker.conf:/etc/rocketmq/broker.conf]': '    ports:'
        '    command: sh mqbroker -c /etc/rocketmq/broker.conf':
          - '      - 10931:10931'
          - '    volumes:'
          - '      - ./broker.conf:/etc/rocketmq/broker.conf'
bad:
  files:
    docker-compose.yml: {base: good}
  at: ['docker-compose.yml:2']
