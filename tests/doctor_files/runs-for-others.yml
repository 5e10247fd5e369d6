good:
  files:
    .env: {base: a.env}
bad:
  files:
    .env: |
      RMQ_N0_HOST=10.0.0.1
      RMQ_N1_HOST=10.0.0.2
      RMQ_N2_HOST=10.0.0.3
      RMQ_NAMESRV_ADDR=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876
  at: ['.env:1']
