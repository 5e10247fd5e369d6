good:
  files:
    .env: {base: a.env}
bad:
  files:
    .env:
      base: a.env
      replace:
        RMQ_NAMESRV0=1: RMQ_NAMESRV0=0
        RMQ_N0=1: RMQ_N0=0
  at: ['.env:1']
