good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_STOP_GRACE=30s
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_STOP_GRACE=10s
  at: ['.env:11']
