good:
  files:
    a/.env: {base: a.env}
    b/.env: {base: b.env}
    c/.env: {base: c.env}
bad:
  files:
    a/.env: {base: a.env}
    b/.env: {base: b.env}
    c/.env:
      base: c.env
      replace:
        RMQ_N2=1: RMQ_N2=0
  at: ['a/.env:6']
