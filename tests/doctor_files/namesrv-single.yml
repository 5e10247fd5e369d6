good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        namesrvAddr=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876: namesrvAddr=10.0.0.1:9876
  at: ['broker.conf:4']
