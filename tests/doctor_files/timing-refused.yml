good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_TIMING=500ms
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_TIMING=50ms
    plain/docker-compose.yml:
      base: docker-compose.yml
      replace:
        '    image: apache/rocketmq:5.3.2': '    image: rmqkit/rocketmq:4.9.8'
        '    ports: [10911:10911, 10912:10912]': '    command: broker'
        '    volumes: [./broker.conf:/etc/rocketmq/broker.conf]': '    network_mode: host'
        '    command: sh mqbroker -c /etc/rocketmq/broker.conf':
          - '    restart: always'
          - '    volumes: [/srv/rocketmq:/var/lib/rocketmq]'
          - '    environment:'
          - '      RMQ_TIMING: fast'
          - '      RMQ_CONF_brokerClusterName: RaftCluster'
          - '      RMQ_CONF_brokerName: plain'
          - '      RMQ_CONF_brokerIP1: 10.0.0.4'
          - '      RMQ_CONF_namesrvAddr: 10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876'
          - '      RMQ_CONF_storePathRootDir: /var/lib/rocketmq/store'
          - '      RMQ_CONF_sendMessageThreadPoolNums: "16"'
  at: ['.env:11', 'plain/docker-compose.yml:9']
