good:
  files:
    a/.env:
      base: a.env
      append:
        - RMQ_VERSION=4.9.8
    b/.env:
      base: b.env
      append:
        - RMQ_VERSION=4.9.8
    c/.env:
      base: c.env
      append:
        - RMQ_VERSION=4.9.8
bad:
  files:
    a/.env: {base: a.env}
    b/.env: {base: good}
    c/.env: {base: c.env}
  at: ['b/.env:1']
