good:
  files:
    docker-compose.yml: |
      services:
        names:
          image: apache/rocketmq:5.3.2
          command: sh mqnamesrv
        broker:
          image: apache/rocketmq:5.3.2
          command: sh mqbroker -n names:9876
bad:
  files:
    docker-compose.yml:
      base: good
      replace:
        '    command: sh mqnamesrv': '    command: sh namesrv.sh'
        '    command: sh mqbroker -n names:9876': '    command: sh broker.sh'
  at: ['docker-compose.yml:2', 'docker-compose.yml:5']
