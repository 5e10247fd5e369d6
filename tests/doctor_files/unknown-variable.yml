good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HEAP=8g
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HAEP=8g
  at: ['.env:11']
