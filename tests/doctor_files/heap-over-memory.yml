good:
  files:
    cluster.yaml:
      base: controller-n0.conf
      replace:
        controllerDLegerGroup=controllers: 'name: orders'
        controllerDLegerPeers=n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878: 'version: 4.9.8'
        controllerDLegerSelfId=n0: 'environment: production'
        controllerStorePath=/srv/rocketmq/controller:
          - 'hosts:'
          - '  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g}'
          - '  - {name: b, address: 10.0.0.2, cores: 16, memory: 32g}'
          - '  - {name: c, address: 10.0.0.3, cores: 16, memory: 32g}'
          - 'groups: 1'
          - 'brokers:'
          - '  heap: 8g'
bad:
  files:
    cluster.yaml:
      base: good
      replace:
        '  heap: 8g': '  heap: 32g'
  at: ['cluster.yaml:5', 'cluster.yaml:6', 'cluster.yaml:7']
