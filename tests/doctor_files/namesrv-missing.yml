good:
  files:
    docker-compose.yml: |
      services:
        broker:
          image: apache/rocketmq:5.3.2
          command: sh mqbroker -n namesrv:9876
bad:
  files:
    docker-compose.yml:
      base: good
      replace:
        '    command: sh mqbroker -n namesrv:9876': '    command: sh mqbroker'
  at: ['docker-compose.yml:2']
