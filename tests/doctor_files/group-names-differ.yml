good:
  files:
    broker-n0.conf: {base: n0.conf}
    broker-n1.conf: {base: n1.conf}
    broker-n2.conf: {base: n2.conf}
bad:
  files:
    broker-n0.conf: {base: n0.conf}
    broker-n1.conf: {base: n1.conf}
    broker-n2.conf:
      base: n2.conf
      replace:
        brokerName=RaftNode00: brokerName=RaftNode01
        dLegerGroup=RaftNode00: dLegerGroup=RaftNode01
  at: ['broker-n2.conf:9']
