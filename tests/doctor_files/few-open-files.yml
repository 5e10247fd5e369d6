good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_NOFILE=655350
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_NOFILE=1024
  at: ['.env:11', '.env:11']
