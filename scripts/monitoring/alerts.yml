# Prometheus alert rules for kvfs. They expect one scrape job for each store, with a name that starts with "kvfs".
# docs/operating/monitoring.md shows the setup.
groups:
  - name: kvfs-availability
    rules:
      - alert: KvfsTargetDown
        expr: up{job=~"kvfs.*"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Prometheus cannot scrape {{ $labels.instance }}'
          description: >-
            The process is down or unreachable, or the login or the certificate is rejected. See the page Targets of
            Prometheus.

      - alert: KvfsNoPrimary
        expr: |
          sum by (job, shard) (kvfs_replication_serving
            * on (job, instance) group_left (shard) kvfs_replication_shard_info) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No node of the shard {{ $labels.shard }} serves as its primary'
          description: Run kv replicas at a member. See "A failover does not happen" in the troubleshooting guide.

      - alert: KvfsShardDown
        expr: max by (job, shard) (kvfs_sentinel_shard_up) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'No sentinel sees a primary of {{ $labels.shard }}'
          description: kv sentinel status shows what the failover is waiting for.

      - alert: KvfsNotReady
        expr: kvfs_server_ready == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} runs, but cannot do its job'
          description: /readyz and kv ready give the reason.

      - alert: KvfsRestarted
        expr: resets(kvfs_server_uptime_seconds[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has restarted'
          description: Unless the restart was planned, read the log of the process.

      - alert: KvfsConnectionsRejected
        expr: increase(kvfs_clients_refused_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} rejects connections'
          description: Find the client with kv clients, or raise max-connections and the limit of open files.

      - alert: KvfsRenameStalled
        expr: kvfs_cluster_stalled == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'A cross-shard rename at {{ $labels.instance }} is stalled'
          description: Requests for its source key wait. kv info cluster has the reason.

  - name: kvfs-replication
    rules:
      - alert: KvfsFailover
        expr: increase(kvfs_replication_failovers_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has become the primary in a failover'
          description: Repair the old primary. kv sentinel events has the details.

      - alert: KvfsWritesMayBeLost
        expr: increase(kvfs_replication_unclean_failovers_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} has become the primary, and may lack acknowledged writes'
          description: Its log has the index from which writes may be missing.

      - alert: KvfsTooFewInSync
        expr: |
          kvfs_replication_in_sync < kvfs_replication_min_in_sync
            and on (job, instance) kvfs_replication_role{role="primary"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} rejects writes, because fewer than min-in-sync members are in sync'
          description: kv replicas shows the state of each member.

      - alert: KvfsReplicaOutOfSync
        expr: kvfs_replicas_in_sync == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The replica {{ $labels.replica }} of {{ $labels.instance }} is not in sync'
          description: It cannot take over without losing writes. kv replicas shows its state.

      - alert: KvfsReplicaLagging
        expr: kvfs_replication_behind_seconds > 30
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The replica {{ $labels.instance }} is {{ $value | humanizeDuration }} behind'
          description: Reads from it are stale. Check its disk and its link to the primary.

      - alert: KvfsSentinelNotReady
        expr: kvfs_sentinel_ready == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The sentinel at {{ $labels.instance }} cannot take part in a failover'
          description: It reaches no majority of the sentinels, or not etcd. Run kv sentinel check.

      - alert: KvfsNextFailureIsFatal
        expr: max by (job) (kvfs_sentinel_dangers) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'A shard of {{ $labels.job }} would not survive the next failure'
          description: kv sentinel check names the cause and the remedy.

  - name: kvfs-memory-and-disk
    rules:
      - alert: KvfsStoreFull
        expr: increase(kvfs_keyspace_refused_total[5m]) > 0
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} rejects writes, because it is full'
          description: kv du shows what takes the memory. Delete keys, or raise maxmemory. With a bucket, see kv top.

      - alert: KvfsMemoryNearlyFull
        expr: |
          (kvfs_memory_used_bytes - kvfs_memory_not_counted_bytes) / kvfs_memory_max_bytes > 0.9
            and on (job, instance) kvfs_memory_policy_info{policy="noeviction"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of maxmemory, and does not evict'
          description: kv du shows what takes the memory. Delete keys, or raise maxmemory.

      - alert: KvfsCacheTooSmall
        expr: |
          kvfs_keyspace_evicted_missed_ratio >= 0.2 and rate(kvfs_keyspace_evicted_by_maxmemory_total[10m]) > 0
            unless (rate(kvfs_keyspace_hits_total[10m]) > 4 * rate(kvfs_keyspace_misses_total[10m])
                      and kvfs_leases_sessions == 0)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} evicts keys, and {{ $value | humanizePercentage }} of them are soon needed again'
          description: >-
            The data in use does not fit. Raise maxmemory, or add a shard. With a bucket, see kv top.

      - alert: KvfsLogFailed
        expr: >
          kvfs_persistence_log_failed == 1 or increase(kvfs_persistence_log_errors_total[5m]) > 0
            or on (job, instance) kvfs_persistence_disk_health{disk_health!="ok"} == 1
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.instance }} cannot write its log'
          description: The disk is full, failing or hung. kv info persistence has the error.

      - alert: KvfsSnapshotFailed
        expr: increase(kvfs_persistence_snapshots_failed_total[15m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A snapshot at {{ $labels.instance }} has failed'
          description: The log grows until a snapshot succeeds. kv info persistence has the error.

      - alert: KvfsHistoryShort
        expr: kvfs_persistence_history_missing_seconds > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The history of {{ $labels.instance }} covers less than half of keep-history'
          description: If the disk has been full, free disk space. Otherwise change keep-history from auto to a duration.

      - alert: KvfsDiskNearlyFull
        expr: kvfs_persistence_disk_free_bytes < 1.5 * kvfs_persistence_disk_reserved_bytes + 100e6
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ $labels.instance }} has little more space than the next snapshot needs'
          description: Writes will soon fail. Free some space.

      - alert: KvfsDumpOverdue
        expr: time() > max by (job) (kvfs_dump_due_timestamp_seconds > 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The nightly dump of {{ $labels.job }} has failed or stopped'
          description: >-
            Read journalctl -u kvfs-dump on its host. If you have ended the nightly dump, run kv config reset dump-due.

      - alert: KvfsSlowDisk
        expr: histogram_quantile(0.99, rate(kvfs_persistence_log_sync_duration_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Syncs of the log at {{ $labels.instance }} take {{ $value | humanizeDuration }}'
          description: The disk is overloaded or failing. kv slowlog shows the requests that waited for it.

  - name: kvfs-bucket
    rules:
      - alert: KvfsBucketFailed
        expr: kvfs_bucket_state{state=~"full|failing"} == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The bucket of {{ $labels.instance }} is {{ $labels.state }}'
          description: kv info bucket has the error and its remedy.

      - alert: KvfsBucketErrors
        expr: increase(kvfs_bucket_errors_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'Requests of {{ $labels.instance }} to its bucket have failed'
          description: A read of a cold file may have failed with EIO. The server's log has the cause.

      - alert: KvfsObjectsLost
        expr: kvfs_bucket_recently_lost > 0
        labels: {severity: warning}
        annotations:
          summary: 'Objects in the bucket of {{ $labels.instance }} were missing or damaged'
          description: Their files are evicted. Check that no other program or lifecycle rule changes the bucket.

      - alert: KvfsSlowBucket
        expr: histogram_quantile(0.99, rate(kvfs_bucket_get_duration_seconds_bucket[5m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Fetches from the bucket of {{ $labels.instance }} take {{ $value | humanizeDuration }}'
          description: The bucket's disk or server is overloaded or failing.

      - alert: KvfsMemoryTooSmall
        expr: |
          kvfs_bucket_unmovable_bytes / kvfs_memory_max_bytes >= 0.75
            and kvfs_bucket_size_bytes / kvfs_bucket_max_size_bytes < 0.5
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Inodes and small files fill the memory of {{ $labels.instance }} long before max-size'
          description: They cannot move to the bucket. Raise maxmemory.

  - name: kvfs-clients
    rules:
      - alert: KvfsSlowRequests
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(kvfs_latency_seconds_bucket[5m]))) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'One request in a hundred at {{ $labels.instance }} takes {{ $value | humanizeDuration }} or more'
          description: kv slowlog shows what the requests waited for.

      - alert: KvfsMountDelaysWriters
        expr: increase(kvfs_leases_slow_recalls_total[10m]) > 0 or increase(kvfs_leases_timeouts_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A mount of {{ $labels.instance }} has delayed a write, or lost its lease'
          description: Its host may be stopped, overloaded or cut off. kv slowlog names the mount.

      - alert: KvfsLeaseTableFull
        expr: increase(kvfs_leases_pushed_out_total[10m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The lease table of {{ $labels.instance }} is full'
          description: The mounts with the most leases must repeat requests. kv clients shows them.

      - alert: KvfsMountDisconnected
        expr: kvfs_mount_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The mount {{ $labels.instance }} has no connection to its store'
          description: Its calls wait or fail. The mount logs the reason to syslog.

      - alert: KvfsMountLostWrites
        expr: increase(kvfs_mount_writeback_lost_changes_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: 'The mount {{ $labels.instance }} has lost buffered writes'
          description: The mount logs the reason to syslog.

      - alert: KvfsProxyDisconnected
        expr: kvfs_proxy_connected == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The proxy {{ $labels.instance }} has no connection to its store'
          description: The log of the proxy has the reason.

      - alert: KvfsProxyEjectedNodes
        expr: kvfs_proxy_ejected > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'The proxy {{ $labels.instance }} has ejected a node'
          description: The keys of that node are missing until it is back.

  - name: kvfs-access
    rules:
      - alert: KvfsCertificateExpiresSoon
        expr: kvfs_clients_tls_expiry_timestamp_seconds - time() < 14 * 86400
        labels: {severity: warning}
        annotations:
          summary: 'The certificate of {{ $labels.instance }}, or an issuer of it, expires within two weeks'
          description: Replace the certificate that expires; `kv sentinel check` says which one it is.

      - alert: KvfsUsersFileRejected
        expr: kvfs_clients_users_failed == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} cannot load its users file, and uses the previous version'
          description: kv info --node clients has the error.

      - alert: KvfsLoginsFail
        expr: rate(kvfs_clients_wrong_passwords_total[5m]) + rate(kvfs_clients_tls_failures_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Logins at {{ $labels.instance }} keep failing'
          description: A client is misconfigured, or someone is guessing passwords. The log has the addresses.
