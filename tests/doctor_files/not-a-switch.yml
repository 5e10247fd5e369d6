good:
  files:
    .env: {base: a.env}
bad:
  files:
    .env:
      base: a.env
      replace:
        RMQ_N0=1: RMQ_N0=2
  at: ['.env:4']
