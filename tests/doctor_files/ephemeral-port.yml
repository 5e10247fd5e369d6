good:
  files:
    broker.conf: {base: n0.conf}
  machine:
    stores: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:10']
  machine:
    reserved_ports: []
    stores: {}
