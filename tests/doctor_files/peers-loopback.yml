good:
  files:
    broker-n0.conf: {base: n0.conf}
    broker-n1.conf: {base: n1.conf}
    broker-n2.conf: {base: n2.conf}
bad:
  files:
    broker-n0.conf:
      base: n0.conf
      replace:
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913
    broker-n1.conf:
      base: n1.conf
      replace:
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913
    broker-n2.conf:
      base: n2.conf
      replace:
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912;n2-127.0.0.1:40913
  at: ['broker-n0.conf:10', 'broker-n1.conf:10', 'broker-n2.conf:10']
