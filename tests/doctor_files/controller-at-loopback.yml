good:
  files:
    broker.conf: |
      brokerName=broker-a
      namesrvAddr=namesrv0:9876;namesrv1:9876;namesrv2:9876
      enableControllerMode=true
      allAckInSyncStateSet=true
      controllerAddr=namesrv0:9878;namesrv1:9878;namesrv2:9878
    docker-compose.yml:
      base: docker-compose.yml
      replace:
        'services:':
          - 'services:'
          - '  namesrv0:'
          - '    image: apache/rocketmq:5.3.2'
          - '    command: sh mqnamesrv -c /conf/namesrv.conf'
          - '    volumes: ["./namesrv0.conf:/conf/namesrv.conf"]'
          - '  namesrv1:'
          - '    image: apache/rocketmq:5.3.2'
          - '    command: sh mqnamesrv -c /conf/namesrv.conf'
          - '    volumes: ["./namesrv1.conf:/conf/namesrv.conf"]'
          - '  namesrv2:'
          - '    image: apache/rocketmq:5.3.2'
          - '    command: sh mqnamesrv -c /conf/namesrv.conf'
          - '    volumes: ["./namesrv2.conf:/conf/namesrv.conf"]'
        '    ports: [10911:10911, 10912:10912]': '    command: sh mqbroker -c /conf/broker.conf'
        '    volumes: [./broker.conf:/etc/rocketmq/broker.conf]': '    volumes: ["./broker.conf:/conf/broker.conf"]'
      remove: ['    command: sh mqbroker -c /etc/rocketmq/broker.conf']
    namesrv0.conf: |
      enableControllerInNamesrv=true
      controllerDLegerGroup=controllers
      controllerDLegerPeers=n0-namesrv0:9878;n1-namesrv1:9878;n2-namesrv2:9878
      controllerDLegerSelfId=n0
    namesrv1.conf: |
      enableControllerInNamesrv=true
      controllerDLegerGroup=controllers
      controllerDLegerPeers=n0-namesrv0:9878;n1-namesrv1:9878;n2-namesrv2:9878
      controllerDLegerSelfId=n1
    namesrv2.conf: |
      enableControllerInNamesrv=true
      controllerDLegerGroup=controllers
      controllerDLegerPeers=n0-namesrv0:9878;n1-namesrv1:9878;n2-namesrv2:9878
      controllerDLegerSelfId=n2
bad:
  files:
    broker.conf:
      base: good
      replace:
        controllerAddr=namesrv0:9878;namesrv1:9878;namesrv2:9878: controllerAddr=namesrv:9878
      remove:
        - namesrvAddr=namesrv0:9876;namesrv1:9876;namesrv2:9876
    docker-compose.yml:
      base: docker-compose.yml
      replace:
        'services:':
          - 'services:'
          - '  namesrv:'
          - '    image: apache/rocketmq:5.3.2'
          - '    command: sh mqnamesrv -c /conf/namesrv.conf'
          - '    volumes: ["./namesrv.conf:/conf/namesrv.conf"]'
        '    ports: [10911:10911, 10912:10912]': '    command: sh mqbroker -n namesrv:9876 -c /conf/broker.conf'
        '    volumes: [./broker.conf:/etc/rocketmq/broker.conf]': '    volumes: ["./broker.conf:/conf/broker.conf"]'
      remove: ['    command: sh mqbroker -c /etc/rocketmq/broker.conf']
    namesrv.conf: |
      enableControllerInNamesrv=true
      controllerDLegerGroup=controllers
      controllerDLegerPeers=n0-127.0.0.1:9878
      controllerDLegerSelfId=n0
  at: ['namesrv.conf:3']
  also: [replica-count]
