good:
  files:
    n0.conf: {base: n0.conf}
    n1.conf: {base: n1.conf}
    n2.conf: {base: n2.conf}
bad:
  files:
    n0.conf: {base: n0.conf}
    n1.conf:
      base: n0.conf
      replace:
        listenPort=30911: listenPort=30921
        storePathRootDir=/srv/rocketmq/n0/store: storePathRootDir=/srv/rocketmq/n1/store
        storePathCommitLog=/srv/rocketmq/n0/store/commitlog: storePathCommitLog=/srv/rocketmq/n1/store/commitlog
    n2.conf: {base: n2.conf}
  also: [same-address]
  at: ['n1.conf:11']
