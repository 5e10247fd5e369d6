good:
  files:
    broker.conf: {base: n0.conf}
  machine:
    stores: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: [host-a]
  machine:
    clock_synchronised: false
    stores: {}
