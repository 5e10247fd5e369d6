good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        dLegerSelfId=n0: dLegerSelfId=
  at: ['broker.conf:11']
