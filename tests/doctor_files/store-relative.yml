good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        storePathRootDir=/srv/rocketmq/n0/store: storePathRootDir=~/rocketmq/n0
  at: ['broker.conf:6']
