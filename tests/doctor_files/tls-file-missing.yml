good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_JAVA_OPTS=-Dtls.config.file=/var/lib/rocketmq/tls.properties
bad:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_JAVA_OPTS=-Dtls.config.file=/etc/rocketmq/tls.properties
  at: ['.env:11']
