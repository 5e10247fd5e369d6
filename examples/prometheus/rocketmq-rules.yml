# Prometheus rules for `rmqkit status --prometheus`, run once a minute. See docs/operations.md.
groups:
  - name: rocketmq
    rules:
      # NameServers forget a dead broker within two minutes. This rule remembers it, so that its alert does not end.
      # To forget a broker group that you have removed, put its name between the quotes.
      - record: peer:rmqkit_replica_up:seen
        expr: |
          group by (instance, broker_group, peer) (
            rmqkit_replica_up or last_over_time(peer:rmqkit_replica_up:seen{broker_group!=""}[1d])
          )

      - alert: RocketMQMetricsStale
        expr: time() - rmqkit_status_timestamp_seconds > 180
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The metrics on {{ $labels.instance }} are old, so the other alerts may be wrong.
          action: Run the collector's script by hand, and read its errors. Check cron, the disk and the clock.

      - alert: RocketMQMetricsMissing
        expr: |
          (group by (instance) (peer:rmqkit_replica_up:seen) unless on (instance) rmqkit_status_timestamp_seconds)
          or on () absent(rmqkit_status_timestamp_seconds)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Prometheus gets no metrics of the cluster, so no other alert can fire.
          action: Check the collector's host, and that its node_exporter runs and can read rocketmq.prom.

      - alert: RocketMQUnreachable
        expr: rmqkit_status_timestamp_seconds unless on (instance) rmqkit_replica_up == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No broker answers the collector on {{ $labels.instance }}.
          action: Run the collector's script by hand. Check the hosts, the firewall, the account and the certificates.

      # The second half finds a group that has vanished.
      - alert: RocketMQQuorumLost
        expr: |
          group by (instance, broker_group) (
            rmqkit_group_has_quorum == 0
            or (
              peer:rmqkit_replica_up:seen
              unless on (instance, broker_group) rmqkit_group_has_leader
              and on (instance) rmqkit_status_timestamp_seconds
            )
          )
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Too few hosts of {{ $labels.broker_group }} answer to elect a leader and accept messages.
          action: Bring a dead host back with its store. Do not delete any store.

      - alert: RocketMQNoLeader
        expr: rmqkit_group_has_leader == 0 unless rmqkit_group_has_quorum == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The group {{ $labels.broker_group }} has no leader on which the brokers and NameServers agree.
          action: Run `rmqkit status`. Check that the hosts reach each other, and read the brokers' logs.

      - alert: RocketMQClientsBlocked
        expr: rmqkit_group_blocking_problems > 0 unless rmqkit_group_has_leader == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Clients of {{ $labels.broker_group }} cannot send or receive.
          action: Run `rmqkit status`, which prints the cause and the remedy.

      - alert: RocketMQReplicaDown
        expr: |
          peer:rmqkit_replica_up:seen
          unless on (instance, broker_group, peer) rmqkit_replica_up == 1
          and on (instance) rmqkit_status_timestamp_seconds
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The broker {{ $labels.peer }} of {{ $labels.broker_group }} does not answer.
          action: Start it, or replace its host (docs/runbook.md). Do not stop another host meanwhile.

      - alert: RocketMQNameServerDown
        expr: rmqkit_nameserver_up == 0 or rmqkit_controller_up == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: The NameServer or controller at {{ $labels.address }} is down or cut off.
          action: Start it, or replace its host (docs/runbook.md). Do not stop another host meanwhile.

      - alert: RocketMQReplicaBehind
        expr: |
          rmqkit_replica_in_sync == 0
          or (rmqkit_replica_up == 1 unless rmqkit_replica_lag_bytes and ignoring (peer) rmqkit_group_has_leader == 1)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The broker {{ $labels.peer }} of {{ $labels.broker_group }} is behind, differs, or reports no position.
          action: Run `rmqkit status`. If the lag does not shrink, see "A replica is behind" in docs/operations.md.

      - alert: RocketMQDiskAlmostFull
        expr: rmqkit_replica_disk_used_ratio >= 0.8
        labels: {severity: critical}
        annotations:
          summary: The disk of {{ $labels.peer }} of {{ $labels.broker_group }} is {{ $value | humanizePercentage }} full.
          action: >-
            Enlarge the disk, or shorten the retention. Above 90%, the broker refuses messages. With
            cleanFileForciblyEnable=true, it deletes even unread messages above 85%.

      - alert: RocketMQStoreDamaged
        expr: |
          group by (instance, broker_group) (rmqkit_group_problems{kind="damaged"} > 0 or rmqkit_replica_repairs > 0)
        labels: {severity: warning}
        annotations:
          summary: A broker of {{ $labels.broker_group }} has found damage in its store.
          action: Run `rmqkit status`, and check that broker's disk. Its restart ends this alert, if the store is repaired.

      - alert: RocketMQCopiesDiffer
        expr: rmqkit_group_differences > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: A replica or a route of {{ $labels.broker_group }} differs from its leader.
          action: Run `rmqkit status` before you stop any broker. See "Replicas differ" in docs/operations.md.

      - alert: RocketMQCopiesNotCompared
        expr: |
          rmqkit_consumer_check_success == 1 unless rmqkit_group_differences
          unless on (instance) (rmqkit_replica_up == 0 or rmqkit_nameserver_up == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: It is unknown whether the replicas of {{ $labels.broker_group }} agree.
          action: Run `rmqkit status` with the collector's account, and read its lines with "not compared".

      - alert: RocketMQHiddenMessages
        expr: rmqkit_group_hidden_messages > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Consumers cannot see {{ $value }} unread messages on {{ $labels.broker_group }}.
          action: Run `rmqkit status`, which prints the command that makes their queues readable.

      - alert: RocketMQCertificateExpires
        expr: rmqkit_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: {severity: warning}
        annotations:
          summary: The certificate of {{ $labels.address }} expires in {{ $value | humanizeDuration }}.
          action: See "Renew the certificate" in docs/security.md.

      # `rmqkit load` leaves test_consumer_group behind.
      - alert: RocketMQConsumerLag
        expr: |
          rmqkit_consumer_lag_messages{consumer_group!="test_consumer_group"} > 0
          and (
            rmqkit_consumer_lag_messages > 10000
            or rmqkit_consumer_committed_messages == rmqkit_consumer_committed_messages offset 5m
          )
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.consumer_group }} has not read {{ $value }} messages of {{ $labels.topic }}.
          action: >-
            Run `rmqkit status --consumer-group {{ $labels.consumer_group }}`, and start, repair or add consumers.
            If the group is no longer used, remove it with `mqadmin deleteSubGroup`.

      # The second half finds a group that already has dead letters when it is first seen.
      - alert: RocketMQDeadLetters
        expr: |
          rmqkit_consumer_dead_letters > min_over_time(rmqkit_consumer_dead_letters[1h])
          or (rmqkit_consumer_dead_letters > 0 unless last_over_time(rmqkit_consumer_dead_letters[1d] offset 1h))
        labels: {severity: warning}
        annotations:
          summary: The group {{ $labels.consumer_group }} has given up on messages in the last hour.
          action: >-
            Find the cause in the consumers' logs. Send the messages of %DLQ%{{ $labels.consumer_group }} again before
            they expire. If that topic is write-only, open it with `mqadmin updateTopicPerm -p 6`.

      - alert: RocketMQConsumersNotChecked
        expr: rmqkit_consumer_check_success == 0 and rmqkit_group_has_leader == 1
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The consumer lag and the dead letters on {{ $labels.broker_group }} are unknown.
          action: Run the collector's script by hand, and read its errors.
