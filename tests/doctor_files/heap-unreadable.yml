good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HEAP=8G
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HEAP=8gb
  at: ['.env:11']
