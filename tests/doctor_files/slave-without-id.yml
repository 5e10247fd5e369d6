good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      remove:
        - brokerId=1
  at: ['broker.conf:13']
