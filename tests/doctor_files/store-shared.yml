good:
  files:
    n0.conf: {base: n0-loopback.conf}
    n1.conf: {base: n1-loopback.conf}
    n2.conf: {base: n2-loopback.conf}
bad:
  files:
    n0.conf: {base: n0-loopback.conf}
    n1.conf:
      base: n1-loopback.conf
      replace:
        storePathRootDir=/srv/rocketmq/n1/store: storePathRootDir=/srv/rocketmq/n0/store
    n2.conf: {base: n2-loopback.conf}
  at: ['n1.conf:6']
