good:
  files:
    broker.conf: {base: n0.conf}
  machine: {}
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:6']
  machine:
    stores:
      /srv/rocketmq/n0/store:
        free_bytes: 53687091200
        fstype: ext4
        total_bytes: 536870912000
