good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HEAP=8g
        - RMQ_BROKER_MEMORY=28g
bad:
  files:
    .env:
      base: good
      replace:
        RMQ_BROKER_MEMORY=28g: RMQ_BROKER_MEMORY=17g
  at: ['.env:11']
