good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        sendMessageThreadPoolNums=16:
          - sendMessageThreadPoolNums=16
          - aclEnable=true
    plain_acl.yml: |
      globalWhiteRemoteAddresses:
      - 10.0.0.*
      accounts: []
  modes:
    plain_acl.yml: '600'
bad:
  files:
    broker.conf: {base: good}
  at: ['broker.conf:13']
