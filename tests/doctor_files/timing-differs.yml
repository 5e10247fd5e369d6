good:
  files:
    a/.env:
      base: a.env
      append:
        - RMQ_TIMING=1000ms
    b/.env:
      base: b.env
      append:
        - RMQ_TIMING=1000ms
    c/.env:
      base: c.env
      append:
        - RMQ_TIMING=1000ms
bad:
  files:
    a/.env: {base: a.env}
    b/.env: {base: good}
    c/.env: {base: c.env}
  at: ['b/.env:11']
