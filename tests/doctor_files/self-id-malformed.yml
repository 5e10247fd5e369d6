good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=node1-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913
        dLegerSelfId=n0: dLegerSelfId=node1
  at: ['broker.conf:11']
