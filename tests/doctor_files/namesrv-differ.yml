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
        namesrvAddr=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876: namesrvAddr=10.0.0.1:9876;10.0.0.2:9876
    n2.conf: {base: n2.conf}
  at: ['n1.conf:4']
