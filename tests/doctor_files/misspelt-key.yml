good:
  files:
    broker.conf: {base: n0.conf}
bad:
  files:
    broker.conf:
      base: n0.conf
      replace:
        brokerRole=SLAVE: enableDLedgerCommitLog=true
      remove:
        - enableDLegerCommitLog=true
        - brokerId=1
  also: [replication-off]
  at: ['broker.conf:12']
