good:
  files:
    n0.conf: {base: n0.conf}
    n1.conf: {base: n1.conf}
    n2.conf: {base: n2.conf}
bad:
  files:
    n0.conf: {base: n0.conf}
    n1.conf:
      base: n1.conf
      replace:
        brokerName=RaftNode00: brokerName=RaftNode01
    n2.conf: {base: n2.conf}
  also: [group-is-not-broker-name]
  at: ['n1.conf:2']
