good:
  files:
    broker.conf: {base: n0.conf}
  machine:
    listening_ports: [30909, 30911, 40911]
    stores: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:3']
  machine:
    listening_ports: [22, 30909]
    stores: {}
