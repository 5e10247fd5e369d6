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
        brokerClusterName=RaftCluster: brokerClusterName=RaftCluster2
    n2.conf: {base: n2.conf}
  at: ['n1.conf:1']
