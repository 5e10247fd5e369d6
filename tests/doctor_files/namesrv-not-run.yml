good:
  files:
    a/.env: {base: a.env}
    b/.env: {base: b.env}
    c/.env: {base: c.env}
bad:
  files:
    a/.env: {base: a.env}
    b/.env:
      base: b.env
      replace:
        RMQ_NAMESRV1=1: RMQ_NAMESRV1=0
    c/.env: {base: c.env}
  at: ['a/.env:10', 'b/.env:10', 'c/.env:10']
