good:
  files:
    a/.env: {base: a.env}
    b/.env: {base: b.env}
    c/.env: {base: c.env}
bad:
  files:
    a/.env:
      base: a.env
      replace:
        RMQ_NAMESRV_ADDR=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876: RMQ_NAMESRV_ADDR=10.0.0.1:9876
    b/.env:
      base: b.env
      replace:
        RMQ_NAMESRV_ADDR=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876: RMQ_NAMESRV_ADDR=10.0.0.1:9876
    c/.env:
      base: c.env
      replace:
        RMQ_NAMESRV_ADDR=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876: RMQ_NAMESRV_ADDR=10.0.0.1:9876
  also: [namesrv-single]
  at: ['a/.env:10', 'b/.env:10', 'c/.env:10']
