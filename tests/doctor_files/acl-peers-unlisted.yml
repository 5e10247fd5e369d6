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
      - 10.0.0.{1,2,3}
      accounts:
      - accessKey: an-operator
        secretKey: no-secret-at-all
        admin: true
  modes:
    plain_acl.yml: '600'
bad:
  files:
    broker.conf: {base: good}
    plain_acl.yml:
      base: good
      replace:
        '- 10.0.0.{1,2,3}': ['- 10.0.0.1', '- 10.0.0.3']
  at: ['plain_acl.yml:1']
  modes:
    plain_acl.yml: '600'
