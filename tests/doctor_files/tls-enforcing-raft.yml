good:
  files:
    .env:
      base: a.env
      append:
        - RMQ_BROKER_JAVA_OPTS=-Dtls.server.mode=permissive -Dtls.enable=true
        - RMQ_NAMESRV_JAVA_OPTS=-Dtls.server.mode=enforcing
bad:
  files:
    .env:
      base: good
      replace:
        RMQ_BROKER_JAVA_OPTS=-Dtls.server.mode=permissive -Dtls.enable=true: RMQ_BROKER_JAVA_OPTS=-Dtls.server.mode=enforcing
  at: ['.env:11']
