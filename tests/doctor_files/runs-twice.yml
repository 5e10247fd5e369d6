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
        RMQ_N0=0: RMQ_N0=1
    c/.env: {base: c.env}
  also: [duplicate-self-id, runs-for-others]
  at: ['b/.env:4']
