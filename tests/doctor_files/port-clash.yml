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
        listenPort=30921: listenPort=30913
    n2.conf: {base: n2-loopback.conf}
  at: ['n1.conf:3']
