at:
- broker.conf:5
machine:
  addresses:
  - 127.0.0.1
  - 10.0.0.77
  clock_synchronised: true
  engine_nofile: 1048576
  ephemeral_ports:
  - 32768
  - 60999
  listening_ports:
  - 22
  memory_mb: 32000
  name: host-a
  nofile_hard: 1048576
  reserved_ports:
  - 40911
  - 40912
  - 40913
  stores: {}
