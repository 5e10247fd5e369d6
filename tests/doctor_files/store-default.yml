good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      remove:
        - storePathRootDir=/srv/rocketmq/n0/store
  at: ['broker.conf:1']
