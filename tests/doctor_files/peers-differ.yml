good:
  files:
    n0.conf: {base: n0.conf}
    n1.conf: {base: n1.conf}
    n2.conf: {base: n2.conf}
bad:
  files:
    n0.conf: {base: n0.conf}
    n1.conf: {base: n1.conf}
    n2.conf:
      base: n2.conf
      replace:
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40922;n2-10.0.0.3:40913
  at: ['n2.conf:10']
