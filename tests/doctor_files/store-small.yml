good:
  files:
    broker.conf: {base: n0.conf}
  machine:
    stores:
      /srv/rocketmq/n0/store:
        free_bytes: 6442450944
        fstype: ext4
        total_bytes: 8589934592
bad:
  files:
    broker.conf: {base: n0.conf}
  at: ['broker.conf:6']
  machine:
    stores:
      /srv/rocketmq/n0/store:
        free_bytes: 3221225472
        fstype: ext4
        total_bytes: 8589934592
