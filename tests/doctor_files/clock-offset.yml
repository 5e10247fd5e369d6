good:
  files:
    broker-n0.conf: {base: n0.conf}
    broker-n1.conf: {base: n1.conf}
  network:
    clock_offsets:
      10.0.0.1:30911: [59.4, 60.5]
      10.0.0.2:30921: [60.2, 61.3]
bad:
  files:
    broker-n0.conf: {base: n0.conf}
    broker-n1.conf: {base: n1.conf}
  at: ['broker-n1.conf:5']
  network:
    clock_offsets:
      10.0.0.1:30911: [-7.5, -6.4]
      10.0.0.2:30921: [-0.6, 0.5]
