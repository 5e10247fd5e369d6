good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        dLegerSelfId=n0: dLegerSelfId=n7
        brokerId=1: brokerId=8
  at: ['broker.conf:11']
