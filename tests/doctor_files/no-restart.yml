good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_RESTART=always
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_RESTART=no
  at: ['.env:11', '.env:11']
