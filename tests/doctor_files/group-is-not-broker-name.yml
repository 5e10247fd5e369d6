good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        dLegerGroup=RaftNode00: dLegerGroup=RaftNode01
  at: ['broker.conf:9']
