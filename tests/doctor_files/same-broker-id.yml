good:
  files:
    docker-compose.yml:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: 'services:'
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: '  broker1:'
        controllerDLegerSelfId=n0: '    image: apache/rocketmq:4.9.8'
        controllerStorePath=/srv/rocketmq/controller:
          - '    environment: [NAMESRV_ADDR=namesrv:9876]'
          - '    command: sh mqbroker -c /home/rocketmq/rocketmq-4.9.8/conf/broker.conf'
          - '  broker2:'
          - '    image: apache/rocketmq:4.9.8'
          - '    environment: [NAMESRV_ADDR=namesrv:9876]'
          - '    command: sh mqbroker'
bad:
  files:
    docker-compose.yml:
      base: good
      replace:
        '    command: sh mqbroker': '    command: sh mqbroker -c /home/rocketmq/rocketmq-4.9.8/conf/broker.conf'
  at: ['docker-compose.yml:6']
