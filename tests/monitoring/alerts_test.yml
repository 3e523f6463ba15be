# Tests of scripts/monitoring/alerts.yml, for `promtool test rules`. Each has one sample a minute, and expects after 45
# minutes that its alert fires for the bad series, and that nothing else fires.
rule_files: [../../scripts/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="kvfs",instance="bad"}', values: 0x60}
      - {series: 'up{job="kvfs",instance="good"}', values: 1x60}
      - {series: 'up{job="other",instance="other"}', values: 0x60}
    promql_expr_test:
      - &firing
        expr: count by (alertname, instance, shard) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples: [{labels: '{alertname="KvfsTargetDown",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replication_serving{instance="bad"}', values: 0x60}
      - {series: 'kvfs_replication_serving{instance="good"}', values: 1x60}
      - {series: 'kvfs_replication_serving{instance="replica"}', values: 0x60}
      - {series: 'kvfs_replication_shard_info{instance="bad",shard="a"}', values: 1x60}
      - {series: 'kvfs_replication_shard_info{instance="good",shard="b"}', values: 1x60}
      - {series: 'kvfs_replication_shard_info{instance="replica",shard="b"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsNoPrimary",shard="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_sentinel_shard_up{instance="bad",shard="a"}', values: 0x60}
      - {series: 'kvfs_sentinel_shard_up{instance="good",shard="a"}', values: 0x60}
      - {series: 'kvfs_sentinel_shard_up{instance="bad",shard="b"}', values: 0x60}
      - {series: 'kvfs_sentinel_shard_up{instance="good",shard="b"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsShardDown",shard="a"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_server_ready{instance="bad"}', values: 0x60}
      - {series: 'kvfs_server_ready{instance="good"}', values: 1x40 0x20}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsNotReady",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_server_uptime_seconds{instance="bad"}', values: 0+60x40 0+60x20}
      - {series: 'kvfs_server_uptime_seconds{instance="good"}', values: 0+60x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsRestarted",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_clients_refused_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_clients_refused_total{instance="good"}', values: 5x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsConnectionsRejected",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_cluster_stalled{instance="bad"}', values: 1x60}
      - {series: 'kvfs_cluster_stalled{instance="good"}', values: 0x44 1 0x15}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsRenameStalled",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replication_failovers_total{instance="bad"}', values: 0x40 1x20}
      - {series: 'kvfs_replication_failovers_total{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsFailover",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replication_unclean_failovers_total{instance="bad"}', values: 0x20 1x40}
      - {series: 'kvfs_replication_unclean_failovers_total{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsWritesMayBeLost",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replication_in_sync{instance="bad"}', values: 1x60}
      - {series: 'kvfs_replication_in_sync{instance="good"}', values: 2x60}
      - {series: 'kvfs_replication_min_in_sync{instance="bad"}', values: 2x60}
      - {series: 'kvfs_replication_min_in_sync{instance="good"}', values: 2x60}
      - {series: 'kvfs_replication_role{instance="bad",role="primary"}', values: 1x60}
      - {series: 'kvfs_replication_role{instance="good",role="primary"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsTooFewInSync",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replicas_in_sync{instance="bad",replica="r"}', values: 0x60}
      - {series: 'kvfs_replicas_in_sync{instance="good",replica="r"}', values: 1x42 0x2 1x15}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsReplicaOutOfSync",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_replication_behind_seconds{instance="bad"}', values: 0+60x60}
      - {series: 'kvfs_replication_behind_seconds{instance="good"}', values: 0.1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsReplicaLagging",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_sentinel_ready{instance="bad"}', values: 0x60}
      - {series: 'kvfs_sentinel_ready{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsSentinelNotReady",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_sentinel_dangers{instance="bad"}', values: 1x60}
      - {series: 'kvfs_sentinel_dangers{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsNextFailureIsFatal"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_keyspace_refused_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_keyspace_refused_total{instance="good"}', values: 7x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsStoreFull",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_memory_used_bytes{instance="bad"}', values: 95x60}
      - {series: 'kvfs_memory_used_bytes{instance="good"}', values: 99x60}
      - {series: 'kvfs_memory_not_counted_bytes{instance="bad"}', values: 0x60}
      - {series: 'kvfs_memory_not_counted_bytes{instance="good"}', values: 0x60}
      - {series: 'kvfs_memory_max_bytes{instance="bad"}', values: 100x60}
      - {series: 'kvfs_memory_max_bytes{instance="good"}', values: 100x60}
      - {series: 'kvfs_memory_policy_info{instance="bad",policy="noeviction"}', values: 1x60}
      - {series: 'kvfs_memory_policy_info{instance="good",policy="allkeys-lru"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMemoryNearlyFull",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_keyspace_evicted_missed_ratio{instance="bad"}', values: 0.2x60}
      - {series: 'kvfs_keyspace_evicted_by_maxmemory_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_keyspace_hits_total{instance="bad"}', values: 0+9x60}
      - {series: 'kvfs_keyspace_misses_total{instance="bad"}', values: 0x60}
      - {series: 'kvfs_leases_sessions{instance="bad"}', values: 1x60}
      - {series: 'kvfs_keyspace_evicted_missed_ratio{instance="read-once"}', values: 0.1x60}
      - {series: 'kvfs_keyspace_evicted_by_maxmemory_total{instance="read-once"}', values: 0+1x60}
      - {series: 'kvfs_keyspace_hits_total{instance="read-once"}', values: 0+1x60}
      - {series: 'kvfs_keyspace_misses_total{instance="read-once"}', values: 0+9x60}
      - {series: 'kvfs_leases_sessions{instance="read-once"}', values: 0x60}
      - {series: 'kvfs_keyspace_evicted_missed_ratio{instance="hits"}', values: 0.9x60}
      - {series: 'kvfs_keyspace_evicted_by_maxmemory_total{instance="hits"}', values: 0+1x60}
      - {series: 'kvfs_keyspace_hits_total{instance="hits"}', values: 0+9x60}
      - {series: 'kvfs_keyspace_misses_total{instance="hits"}', values: 0+1x60}
      - {series: 'kvfs_leases_sessions{instance="hits"}', values: 0x60}
      - {series: 'kvfs_keyspace_evicted_missed_ratio{instance="enlarged"}', values: 0.9x60}
      - {series: 'kvfs_keyspace_evicted_by_maxmemory_total{instance="enlarged"}', values: 5x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsCacheTooSmall",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_log_failed{instance="bad"}', values: 1x60}
      - {series: 'kvfs_persistence_log_errors_total{instance="bad"}', values: 3x60}
      - {series: 'kvfs_persistence_log_errors_total{instance="good"}', values: 3x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsLogFailed",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_disk_health{instance="bad",disk_health="hung"}', values: 1x60}
      - {series: 'kvfs_persistence_disk_health{instance="good",disk_health="hung"}', values: 0x60}
      - {series: 'kvfs_persistence_disk_health{instance="good",disk_health="ok"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsLogFailed",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_snapshots_failed_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_persistence_snapshots_failed_total{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsSnapshotFailed",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_history_missing_seconds{instance="bad"}', values: 3594x60}
      - {series: 'kvfs_persistence_history_missing_seconds{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsHistoryShort",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_disk_free_bytes{instance="bad"}', values: 1200000000x60}
      - {series: 'kvfs_persistence_disk_free_bytes{instance="good"}', values: 9000000000x60}
      - {series: 'kvfs_persistence_disk_reserved_bytes{instance="bad"}', values: 1000000000x60}
      - {series: 'kvfs_persistence_disk_reserved_bytes{instance="good"}', values: 1000000000x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsDiskNearlyFull",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_dump_due_timestamp_seconds{job="bad"}', values: 600x60}
      - {series: 'kvfs_dump_due_timestamp_seconds{job="good"}', values: 90000x60}
      - {series: 'kvfs_dump_due_timestamp_seconds{job="without-dumps"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsDumpOverdue"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="bad",le="0.5"}', values: 0x60}
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="good",le="0.5"}', values: 0+1x60}
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="bad",le="1"}', values: 0+1x60}
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="good",le="1"}', values: 0+1x60}
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="bad",le="+Inf"}', values: 0+1x60}
      - {series: 'kvfs_persistence_log_sync_duration_seconds_bucket{instance="good",le="+Inf"}', values: 0+1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsSlowDisk",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_latency_seconds_bucket{instance="bad",op="set",le="0.25"}', values: 0x60}
      - {series: 'kvfs_latency_seconds_bucket{instance="good",op="set",le="0.25"}', values: 0+1x60}
      - {series: 'kvfs_latency_seconds_bucket{instance="bad",op="set",le="1"}', values: 0+1x60}
      - {series: 'kvfs_latency_seconds_bucket{instance="good",op="set",le="1"}', values: 0+1x60}
      - {series: 'kvfs_latency_seconds_bucket{instance="bad",op="set",le="+Inf"}', values: 0+1x60}
      - {series: 'kvfs_latency_seconds_bucket{instance="good",op="set",le="+Inf"}', values: 0+1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsSlowRequests",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_leases_timeouts_total{instance="bad"}', values: 0x40 1x20}
      - {series: 'kvfs_leases_timeouts_total{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMountDelaysWriters",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_leases_slow_recalls_total{instance="bad"}', values: 0x40 1x20}
      - {series: 'kvfs_leases_slow_recalls_total{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMountDelaysWriters",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_leases_pushed_out_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_leases_pushed_out_total{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsLeaseTableFull",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_mount_connected{instance="bad"}', values: 0x60}
      - {series: 'kvfs_mount_connected{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMountDisconnected",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_mount_writeback_lost_changes_total{instance="bad"}', values: 0x20 3x40}
      - {series: 'kvfs_mount_writeback_lost_changes_total{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMountLostWrites",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_proxy_connected{instance="bad"}', values: 0x60}
      - {series: 'kvfs_proxy_connected{instance="good"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsProxyDisconnected",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_proxy_ejected{instance="bad"}', values: 1x60}
      - {series: 'kvfs_proxy_ejected{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsProxyEjectedNodes",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_clients_tls_expiry_timestamp_seconds{instance="bad"}', values: 1200000x60}
      - {series: 'kvfs_clients_tls_expiry_timestamp_seconds{instance="good"}', values: 1300000x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsCertificateExpiresSoon",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_clients_users_failed{instance="bad"}', values: 1x60}
      - {series: 'kvfs_clients_users_failed{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsUsersFileRejected",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_clients_wrong_passwords_total{instance="bad"}', values: 0+30x60}
      - {series: 'kvfs_clients_wrong_passwords_total{instance="good"}', values: 0+1x60}
      - {series: 'kvfs_clients_tls_failures_total{instance="bad"}', values: 0x60}
      - {series: 'kvfs_clients_tls_failures_total{instance="good"}', values: 0x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsLoginsFail",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_bucket_state{instance="bad",state="full"}', values: 1x60}
      - {series: 'kvfs_bucket_state{instance="good",state="failing"}', values: 0x60}
      - {series: 'kvfs_bucket_state{instance="good",state="emptying"}', values: 1x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsBucketFailed",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_bucket_errors_total{instance="bad"}', values: 0+1x60}
      - {series: 'kvfs_bucket_errors_total{instance="good"}', values: 0 3x59}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsBucketErrors",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_bucket_recently_lost{instance="bad"}', values: 1x60}
      - {series: 'kvfs_bucket_recently_lost{instance="good"}', values: 1x20 0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsObjectsLost",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="bad",le="1"}', values: 0+9x60}
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="bad",le="2.5"}', values: 0+10x60}
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="bad",le="+Inf"}', values: 0+10x60}
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="good",le="1"}', values: 0+10x60}
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="good",le="2.5"}', values: 0+10x60}
      - {series: 'kvfs_bucket_get_duration_seconds_bucket{instance="good",le="+Inf"}', values: 0+10x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsSlowBucket",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'kvfs_bucket_unmovable_bytes{instance="bad"}', values: 75x60}
      - {series: 'kvfs_memory_max_bytes{instance="bad"}', values: 100x60}
      - {series: 'kvfs_bucket_size_bytes{instance="bad"}', values: 490x60}
      - {series: 'kvfs_bucket_max_size_bytes{instance="bad"}', values: 1000x60}
      - {series: 'kvfs_bucket_unmovable_bytes{instance="good"}', values: 74x60}
      - {series: 'kvfs_memory_max_bytes{instance="good"}', values: 100x60}
      - {series: 'kvfs_bucket_size_bytes{instance="good"}', values: 490x60}
      - {series: 'kvfs_bucket_max_size_bytes{instance="good"}', values: 1000x60}
      - {series: 'kvfs_bucket_unmovable_bytes{instance="large"}', values: 75x60}
      - {series: 'kvfs_memory_max_bytes{instance="large"}', values: 100x60}
      - {series: 'kvfs_bucket_size_bytes{instance="large"}', values: 500x60}
      - {series: 'kvfs_bucket_max_size_bytes{instance="large"}', values: 1000x60}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="KvfsMemoryTooSmall",instance="bad"}', value: 1}]
