addresses: [127.0.0.1, 10.0.0.1]
clock_synchronised: true
engine_nofile: 1048576
ephemeral_ports: [32768, 60999]
listening_ports: [22]
memory_mb: 32000
name: host-a
nofile_hard: 1048576
reserved_ports: [40911, 40912, 40913]
stores:
  /srv/rocketmq/n0/store:
    free_bytes: 429496729600
    fstype: ext4
    total_bytes: 536870912000
