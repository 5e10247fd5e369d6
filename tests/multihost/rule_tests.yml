# For `promtool test rules`. Each sample is one minute, and each check lists all alerts that fire.
rule_files: [../../examples/prometheus/rocketmq-rules.yml]
tests:
  - name: the collector never ran
    interval: 1m
    promql_expr_test:
      - expr: &firing count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RocketMQMetricsMissing"}', value: 1}

  - name: the file of one collector gets old, and then its host dies
    interval: 1m
    input_series:
      - {series: 'rmqkit_status_timestamp_seconds{instance="a"}', values: 0+0x10 stale}
      - {series: 'rmqkit_group_has_leader{instance="a", broker_group="g"}', values: 1+0x10 stale}
      - {series: 'rmqkit_replica_up{instance="a", broker_group="g", peer="n0"}', values: 1+0x10 stale}
      - {series: 'rmqkit_replica_lag_bytes{instance="a", broker_group="g", peer="n0"}', values: 0+0x10 stale}
      - &fresh {series: 'rmqkit_status_timestamp_seconds{instance="b"}', values: 0+60x1600}
      - &leader {series: 'rmqkit_group_has_leader{instance="b", broker_group="g"}', values: 1+0x1600}
      - &lag {series: 'rmqkit_replica_lag_bytes{instance="b", broker_group="g", peer="n0"}', values: 0+0x1600}
      - &up {series: 'rmqkit_replica_up{instance="b", broker_group="g", peer="n0"}', values: 1+0x1600}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RocketMQMetricsStale"}', value: 1}
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RocketMQMetricsMissing"}', value: 1}

  - name: nothing has ever answered
    interval: 1m
    input_series:
      - *fresh
      - {series: 'rmqkit_nameserver_up{instance="b", address="h:9876"}', values: 0+0x5}
      - {series: 'rmqkit_controller_up{instance="b", address="h:9877"}', values: 0+0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - {labels: '{alertname="RocketMQUnreachable"}', value: 1}
          - {labels: '{alertname="RocketMQNameServerDown"}', value: 2}

  - name: a second group vanishes for more than a day, and returns
    interval: 1m
    input_series:
      - *fresh
      - *leader
      - *up
      - *lag
      - {series: 'rmqkit_group_has_leader{instance="b", broker_group="h"}', values: 1 stale _x1500 1}
      - {series: 'rmqkit_replica_up{instance="b", broker_group="h", peer="n0"}', values: 1 stale _x1500 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 1500m
        exp_samples:
          - {labels: '{alertname="RocketMQQuorumLost"}', value: 1}
          - {labels: '{alertname="RocketMQReplicaDown"}', value: 1}
      - {expr: *firing, eval_time: 1502m, exp_samples: []}

  - name: a group regains its quorum, and then its leader
    interval: 1m
    input_series:
      - *fresh
      - *up
      - *lag
      - {series: 'rmqkit_group_has_quorum{instance="b", broker_group="g"}', values: 0+0x20 1+0x40}
      - {series: 'rmqkit_group_has_leader{instance="b", broker_group="g"}', values: 0+0x40 1+0x20}
      - {series: 'rmqkit_group_blocking_problems{instance="b", broker_group="g"}', values: 1+0x60}
      - {series: 'rmqkit_consumer_check_success{instance="b", broker_group="g"}', values: 0+0x60}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RocketMQQuorumLost"}', value: 1}
      - expr: *firing
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="RocketMQNoLeader"}', value: 1}
      - expr: *firing
        eval_time: 60m
        exp_samples:
          - {labels: '{alertname="RocketMQClientsBlocked"}', value: 1}
          - {labels: '{alertname="RocketMQConsumersNotChecked"}', value: 1}

  - name: limits are exceeded for twenty minutes
    interval: 1m
    input_series:
      - *fresh
      - *leader
      - *up
      - *lag
      - {series: 'rmqkit_replica_in_sync{peer="n0"}', values: 0+0x20 1+0x50}
      - {series: 'rmqkit_replica_disk_used_ratio{peer="n0"}', values: 0.8+0x20 0.79+0x50}
      - {series: 'rmqkit_replica_repairs{broker_group="g", peer="n0"}', values: 1+0x20 0+0x50}
      - {series: 'rmqkit_group_problems{broker_group="h", kind="damaged"}', values: 1+0x20 0+0x50}
      - {series: 'rmqkit_consumer_lag_messages{consumer_group="slow", topic="t"}', values: 10001+0x20 10000+0x50}
      - {series: 'rmqkit_consumer_lag_messages{consumer_group="stuck", topic="t"}', values: 1+0x70}
      - {series: 'rmqkit_consumer_committed_messages{consumer_group="stuck", topic="t"}', values: 0+0x20 1+1x50}
      - {series: 'rmqkit_consumer_lag_messages{consumer_group="test_consumer_group"}', values: 10001+0x70}
      - {series: 'rmqkit_replica_up{instance="b", broker_group="g", peer="n1"}', values: 1+0x70}
      - {series: 'rmqkit_replica_lag_bytes{instance="b", broker_group="g", peer="n1"}', values: _x21 0+0x50}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="RocketMQReplicaBehind"}', value: 2}
          - {labels: '{alertname="RocketMQDiskAlmostFull"}', value: 1}
          - {labels: '{alertname="RocketMQStoreDamaged"}', value: 2}
          - {labels: '{alertname="RocketMQConsumerLag"}', value: 2}
      - {expr: *firing, eval_time: 21m, exp_samples: []}

  - name: only new dead letters count
    interval: 1m
    input_series:
      - *fresh
      - *leader
      - *up
      - *lag
      - {series: 'rmqkit_consumer_dead_letters{consumer_group="grows"}', values: 5+0x70 6+0x70}
      - {series: 'rmqkit_consumer_dead_letters{consumer_group="new"}', values: _x70 1+0x70}
      - {series: 'rmqkit_consumer_dead_letters{consumer_group="expires"}', values: 5+0x70 2+0x70}
    promql_expr_test:
      - expr: *firing
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="RocketMQDeadLetters"}', value: 2}
      - {expr: *firing, eval_time: 135m, exp_samples: []}

  - name: copies differ or are not compared, and a certificate has 30 days left after ten minutes
    interval: 1m
    input_series:
      - *fresh
      - *leader
      - *up
      - *lag
      - {series: 'rmqkit_group_differences{broker_group="g"}', values: 0+0x10 1+0x30}
      - {series: 'rmqkit_group_hidden_messages{broker_group="g"}', values: 0+0x10 1+0x30}
      - {series: 'rmqkit_consumer_check_success{broker_group="g"}', values: 1+0x40}
      - {series: 'rmqkit_consumer_check_success{broker_group="h"}', values: 1+0x40}
      - {series: 'rmqkit_certificate_expiry_timestamp_seconds{address="h:9876"}', values: 2592600+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="RocketMQCopiesDiffer"}', value: 1}
          - {labels: '{alertname="RocketMQCopiesNotCompared"}', value: 1}
          - {labels: '{alertname="RocketMQHiddenMessages"}', value: 1}
          - {labels: '{alertname="RocketMQCertificateExpires"}', value: 1}
