good:
  files:
    broker.conf:
      base: n0.conf
      replace:
        brokerIP1=10.0.0.1: brokerIP1=rmq-a
        dLegerPeers=n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913: dLegerPeers=n0-rmq-a:40911;n1-rmq-b:40912;n2-rmq-c:40913
  version: 4.9.8
bad:
  files:
    broker.conf: {base: good}
  at: ['broker.conf:10', 'broker.conf:10', 'broker.conf:10']
  version: 4.5.1
