good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_N0_STORE=./data/n0
        - RMQ_STOP_GRACE=1m30s
        - RMQ_BROKER_MEMORY=1.5 GiB
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_N0_STORE=data/n0
        - RMQ_STOP_GRACE=30
  at: ['.env:11', '.env:12', '.env:12']
