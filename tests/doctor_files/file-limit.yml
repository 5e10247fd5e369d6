good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_HEAP=8g
  machine:
    stores: {}
bad:
  files:
    .env: {base: good}
  at: ['docker-compose.dledger.yml:145']
  machine:
    engine_nofile: 4096
    nofile_hard: 4096
    stores: {}
