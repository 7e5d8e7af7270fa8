# Alerts for Flotta. Prometheus must scrape every process, in jobs whose names begin with `flotta`.
#
# The target labels `namespace` and `flotta_cluster` identify a cluster, and every alert keeps them. A Prometheus that
# scrapes a single cluster needs neither.
#
# critical: clients are failing or soon will, or data is about to be lost. warning: it can wait until the next day.
# The waits allow for a restart of a few minutes, and a rolling upgrade.
# `runbook` is the alert's page in Flotta's repository.
#
# A target that leaves service discovery has no series, not even `up`. So the rules about missing processes and
# samples start from what is still there, and subtract with `unless`.
groups:
- name: flotta
  rules:
  # The Helm chart narrows the `job` matcher to its release, which gives the result of absent_over_time its labels.
  # The inner `unless` drops the old series of targets that had neither label, and have just been given one.
  - alert: FlottaClusterUnreachable
    expr: |-
      group by (namespace, flotta_cluster) (
        up{job=~"flotta.*"} or last_over_time(up{job=~"flotta.*"}[1h])
          unless on (namespace, flotta_cluster, instance) group by (instance) (up{job=~"flotta.*"} == 1)
      ) unless on (namespace, flotta_cluster) up{job=~"flotta.*"} == 1
      or absent_over_time(up{job=~"flotta.*"}[1h])
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: Prometheus cannot reach any process of the cluster.
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: >-
        Run `flotta status`. If the cluster is down, start its processes with their data directories. If it is up, check
        the Prometheus targets: other failures go unnoticed until they are scraped again.

  - alert: FlottaNoGatewayReady
    expr: |-
      group by (namespace, flotta_cluster) (up{job=~"flotta.*"} == 1)
        unless on (namespace, flotta_cluster) (flotta_ready == 1 and flotta_gateway_map_version)
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: No gateway is ready, so clients cannot use the cluster.
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: >-
        Start the gateways. If they are running, check their `/readyz`: a new gateway needs a leading coordinator. If
        they are ready, Prometheus is not scraping them.

  - alert: FlottaNoCoordinatorLeads
    expr: |-
      group by (namespace, flotta_cluster) (up{job=~"flotta.*"})
        unless on (namespace, flotta_cluster) flotta_coordinator_is_leader == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: The coordinators have no leader, so repairs stop and new gateways cannot serve.
      runbook: docs/how-to/recover/recover-coordinators.md
      description: >-
        Do not restart gateways that are still serving; with credentials, they stop after an hour. Start the
        coordinators that `flotta status` reports as down. If their disks are lost, see the runbook. If it shows a
        leader, Prometheus is not scraping that coordinator.

  - alert: FlottaShardsWithoutLeader
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_shards_without_leader) > 0
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: 'Shards without a leader: {{ $value }}. Their keys cannot be written.'
      runbook: docs/how-to/recover/recover-shard.md
      description: >-
        Start the nodes that `flotta status` reports as down. If their disks are lost, see the runbook.

  - alert: FlottaRequestsFail
    expr: |-
      sum by (namespace, flotta_cluster) (rate(flotta_gateway_requests_total{code=~"UNAVAILABLE|TIMEOUT|INTERNAL"}[3m]))
        > 0.01 * sum by (namespace, flotta_cluster) (rate(flotta_gateway_requests_total[3m]))
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: More than 1% of requests fail.
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: Run `flotta status` for the cause. The dashboard shows which operations fail, and with which codes.

  - alert: FlottaDiskHangs
    expr: flotta_log_sync_under_way_seconds > 5
    labels: {severity: critical}
    annotations:
      summary: 'A disk write of {{ $labels.instance }} has been pending for {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/recover/replace-node.md
      description: >-
        Check `dmesg` and `iostat -x` on that machine. If the disk is broken, stop the process and replace it: a storage
        node with `flotta drain NODE --remove`, a coordinator with `flotta recover coordinators --replace NAME`.

  # A blocked process serves no metrics, so the leading coordinator reports it.
  - alert: FlottaProcessBlocked
    expr: max by (namespace, flotta_cluster, kind) (flotta_coordinator_problems{kind=~"disk-hangs|loop-blocked"}) > 0
    for: 1m
    labels: {severity: critical}
    annotations:
      summary: 'A storage node or coordinator is blocked: {{ $labels.kind }}.'
      runbook: docs/reference/failures.md#hanging-disks
      description: >-
        Run `flotta status` for its name. Check `dmesg` and `iostat -x` on that machine, and whether its file system is
        frozen. If the disk is broken, stop the process and replace it.

  - alert: FlottaDiskNearlyFull
    expr: |-
      flotta_storage_disk_free_bytes / flotta_storage_disk_bytes < 0.05
        or flotta_coordinator_disk_free_bytes / flotta_coordinator_disk_bytes < 0.05
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: 'The disk of {{ $labels.instance }} is nearly full: {{ $value | humanizePercentage }} is free.'
      runbook: docs/how-to/troubleshoot/free-disk-space.md
      description: >-
        The process exits when the disk is full. Grow the disk. For a storage node you can also add a node, or delete
        rows and run `flotta compact --node NODE`.

  # On a small disk, disk_reserve_bytes is reached before any percentage is.
  - alert: FlottaNodeRefusesPuts
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_problems{kind="disk-nearly-full"}) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: 'Storage nodes refusing puts for lack of disk space: {{ $value }}.'
      runbook: docs/how-to/troubleshoot/free-disk-space.md
      description: >-
        `flotta status` lists them. Grow their disks, or delete rows and run `flotta compact --node NODE`.

  - alert: FlottaLinkBroken
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_problems{kind="link-broken"}) > 0
    for: 2m
    labels: {severity: warning}
    annotations:
      summary: 'Groups of hosts whose running processes cannot connect: {{ $value }}.'
      runbook: docs/reference/failures.md#broken-links
      description: >-
        One more failure may stop shards. `flotta status` shows the processes and the direction. Check firewalls and routes.

  # No wait: the mirror of a dropped table is itself dropped after five minutes.
  - alert: FlottaMirrorOnlyCopy
    expr: max by (namespace, flotta_cluster, table) (flotta_gateway_mirror_only_copy) > 0
    labels: {severity: critical}
    annotations:
      summary: 'The mirror {{ $labels.table }} may have the only copy of rows: its source was dropped or may have lost them.'
      runbook: docs/reference/mirrors.md#stopped-mirrors
      description: >-
        `flotta mirror` shows the cause. The mirror of a dropped table is deleted five minutes after its source. To keep
        the rows, run `flotta mirror promote NAME --unsafe` before then.

  - alert: FlottaDiskFills
    expr: |-
      flotta_storage_disk_free_bytes / flotta_storage_disk_bytes < 0.15
        or flotta_coordinator_disk_free_bytes / flotta_coordinator_disk_bytes < 0.15
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: 'The disk of {{ $labels.instance }} is filling up: {{ $value | humanizePercentage }} is free.'
      runbook: docs/how-to/troubleshoot/free-disk-space.md
      description: >-
        Grow the disk. For a storage node you can also add a node, or delete rows and run `flotta compact --node NODE`.

  - alert: FlottaProcessDown
    expr: up{job=~"flotta.*"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'The process {{ $labels.instance }} cannot be scraped.'
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: >-
        Start it. If it exits immediately, look up the last line of its log in docs/reference/messages.md. If it is
        running, the Prometheus targets page shows the error.

  # Each successful scrape of a process in a crash loop resets the wait of FlottaProcessDown.
  - alert: FlottaProcessRestarts
    expr: changes(process_start_time_seconds{job=~"flotta.*"}[30m]) > 3
    labels: {severity: warning}
    annotations:
      summary: 'The process {{ $labels.instance }} has restarted {{ $value }} times recently.'
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: >-
        The last log line before each start shows why it exited. If there is none, check whether it ran out of memory.

  - alert: FlottaProcessNotReady
    expr: flotta_ready == 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The process {{ $labels.instance }} is running but not ready.'
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: Its `/readyz` shows what it is waiting for. Run `flotta status` for the cause.

  - alert: FlottaCoordinatorMissing
    expr: |-
      max by (namespace, flotta_cluster) (flotta_coordinator_peers)
        - count by (namespace, flotta_cluster) (flotta_coordinator_is_leader) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'Coordinators that are down or not scraped: {{ $value }}.'
      runbook: docs/how-to/recover/replace-coordinator.md
      description: >-
        `flotta status` lists those that are down. Start them with their data directories. If a disk is lost, see
        the runbook.

  # The Prometheus Operator has a target label `service`, which renames the metric's own to `exported_service`.
  - alert: FlottaAdminMissing
    expr: |-
      group by (namespace, flotta_cluster) (up{job=~"flotta.*"} == 1)
        unless on (namespace, flotta_cluster)
        (flotta_service_info{service="admin"} or flotta_service_info{exported_service="admin"})
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: The admin service is down or not scraped.
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: Start it. Without it, no backups are made, no changes are archived, and there is no console.

  - alert: FlottaNodeDead
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_nodes{status="DEAD"}) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'Storage nodes that are down: {{ $value }}.'
      runbook: docs/how-to/recover/replace-node.md
      description: >-
        `flotta nodes` lists them. Start them with their data directories, or repair the network. If a node will not
        return, run `flotta drain NODE --remove`.

  - alert: FlottaShardsLackReplicas
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_shards_lacking_replicas) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: 'Shards with too few replicas: {{ $value }}.'
      runbook: docs/how-to/recover/replace-node.md
      description: >-
        Start the nodes that are down, or add one. `flotta status` reports an affected shard, and `flotta why SHARD`
        shows what it is waiting for.

  # The excluded kinds have alerts of their own.
  - alert: FlottaProblem
    expr: |-
      max by (namespace, flotta_cluster, kind) (flotta_coordinator_problems{
        kind!~"node-away|no-leader|quorum-lost|quorum-in-doubt|replicas-missing|disk-hangs|loop-blocked",
        kind!~"certificate-ends|disk-nearly-full|link-broken|log-sync-hangs|mirror-stopped|replicas-differ"
      }) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The cluster has a problem: {{ $labels.kind }}.'
      runbook: docs/how-to/troubleshoot/troubleshooting.md
      description: Run `flotta status` for details and advice.

  - alert: FlottaCertificateEnds
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_problems{kind="certificate-ends"}) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: A TLS certificate expires soon, or is invalid.
      runbook: docs/how-to/secure/rotate-certificates.md
      description: >-
        New connections fail while it is invalid. `flotta status` shows the process and the setting. Replace the file;
        no restart is needed.

  # Only requests for one key: batches, scans and lock waits can legitimately be slow.
  - alert: FlottaRequestsSlow
    expr: |-
      histogram_quantile(0.99, sum by (namespace, flotta_cluster, method, le) (rate(flotta_rpc_call_seconds_bucket{
        method=~"/(kvdb.gateway.KvGateway|flotta.kv.v2.Kv|regatta.v1.KV|primatomic.v1.KeyValueService)/(Get|Put|Delete)(Key)?"
      }[5m]))) > 0.1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The 99th percentile latency of {{ $labels.method }} is {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/troubleshoot/slow-requests.md
      description: >-
        Run `flotta status` first. The dashboard shows whether disks are slow, processes are CPU-bound, or one node has
        most of the load. Then run `flotta rebalance`, or add a node.

  # Jobs are enqueued and acknowledged with commits. Takes and reservations are long polls, so they are left out.
  - alert: FlottaTransactionsSlow
    expr: |-
      histogram_quantile(0.99, sum by (namespace, flotta_cluster, method, le) (rate(flotta_rpc_call_seconds_bucket{
        method=~"/(flotta.txn.v1.(Transactions/Commit|CrossShard/Commit.*|Functions/Call)|regatta.v1.KV/Txn)"
      }[5m]))) > 0.5
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The 99th percentile latency of {{ $labels.method }} is {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/troubleshoot/slow-requests.md
      description: >-
        Transactions, server-side functions or writes to queues are slow. Run `flotta status` first. If puts are fast,
        look for large transactions, or for many that write the same keys.

  - alert: FlottaQueriesSlow
    expr: |-
      histogram_quantile(0.99, sum by (namespace, flotta_cluster, method, le) (rate(flotta_rpc_call_seconds_bucket{
        method=~"/flotta.indexes.v1.IndexQueries/Query.*"
      }[5m]))) > 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The 99th percentile latency of {{ $labels.method }} is {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/troubleshoot/slow-requests.md
      description: >-
        Pages of index queries are slow. Run `flotta status` first. If gets are fast, check the tombstones read per row
        on the dashboard, and look for queries that read many rows.

  - alert: FlottaRequestsLimited
    expr: |-
      sum by (namespace, flotta_cluster) (rate(flotta_gateway_requests_total{code="RATE_LIMITED"}[3m]))
        > 0.01 * sum by (namespace, flotta_cluster) (rate(flotta_gateway_requests_total[3m]))
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: More than 1% of requests are rate-limited.
      runbook: docs/reference/limits.md#overload
      description: >-
        Check `flotta status` for a nearly full disk. Otherwise clients are exceeding a limit: add nodes, or see
        docs/reference/limits.md.

  - alert: FlottaLimitReached
    expr: sum by (namespace, flotta_cluster, instance, bound) (rate(flotta_rpc_refused_total[5m])) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The gRPC port of {{ $labels.instance }} is at its limit of {{ $labels.bound }}, and is refusing more.'
      runbook: docs/reference/limits.md#connections
      description: The log of the process identifies the client.

  - alert: FlottaDiskSlow
    expr: |-
      histogram_quantile(0.99,
        sum by (namespace, flotta_cluster, instance, le) (rate(flotta_log_sync_seconds_bucket[5m]))
      ) > 0.05
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The disk of {{ $labels.instance }} is slow: the 99th percentile of fsyncs is {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/troubleshoot/slow-requests.md
      description: Check `iostat -x` on that machine, and move other workloads off the disk.

  - alert: FlottaReplicaBehind
    expr: flotta_storage_apply_lag_entries > 1000
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'A replica on {{ $labels.instance }} is {{ $value }} log entries behind.'
      runbook: docs/how-to/troubleshoot/slow-requests.md
      description: Check that machine for a slow disk or CPU saturation.

  # increase() misses what a process counted before its first scrape.
  - alert: FlottaDamageFound
    expr: |-
      increase(flotta_storage_damage_found_total[1h]) > 0
        or flotta_storage_damage_found_total > 0 and time() - process_start_time_seconds < 3600
    labels: {severity: warning}
    annotations:
      summary: 'The disk of {{ $labels.instance }} returned corrupt data.'
      runbook: docs/reference/failures.md#disks
      description: >-
        The node copies the rows from another replica, if there is one. `flotta status` shows whether that has finished,
        or whether you need a backup. Check the disk with `smartctl -a`.

  - alert: FlottaReplicasDiffer
    expr: max by (namespace, flotta_cluster) (flotta_coordinator_problems{kind="replicas-differ"}) > 0
    labels: {severity: critical}
    annotations:
      summary: The replicas of a shard differ, or an index does not match its rows.
      runbook: docs/how-to/troubleshoot/check-replicas.md
      description: >-
        Reads may return wrong results. Nothing was deleted. `flotta status` shows the shard, the node and what to do.

  - alert: FlottaClockWrong
    expr: flotta_storage_clock_out_of_bounds == 1
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: 'The clock of {{ $labels.instance }} differs from most others.'
      runbook: docs/reference/consistency.md#time
      description: Run NTP on that machine. `chronyc tracking` or `timedatectl` shows its state.

  - alert: FlottaGatewayCutOff
    expr: flotta_gateway_map_watch_up == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'The gateway {{ $labels.instance }} receives no shard map from the coordinators.'
      runbook: docs/reference/failures.md#broken-links
      description: >-
        Start the coordinators, or repair the network. Do not restart the gateway until then: it would lose its cached
        shard map, and stop serving.

  # A mirror that no gateway copies has no sample of its own. The leading coordinator lists all mirrors.
  - alert: FlottaMirrorStopped
    expr: |-
      max by (namespace, flotta_cluster, table) (flotta_gateway_mirror_stopped) > 0
      or max by (namespace, flotta_cluster, table) (flotta_coordinator_mirror_info)
        unless on (namespace, flotta_cluster, table) flotta_gateway_mirror_stopped
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: 'The mirror {{ $labels.table }} has stopped following its source.'
      runbook: docs/reference/mirrors.md#stopped-mirrors
      description: Run `flotta mirror` for the cause, and see the runbook.

  - alert: FlottaMirrorSourceUnreachable
    expr: max by (namespace, flotta_cluster) (flotta_gateway_mirror_source_up) == 0
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: No gateway can list the tables of `mirror_source`.
      runbook: docs/reference/mirrors.md#stopped-mirrors
      description: >-
        `flotta status` shows the error. Check the setting, the other cluster, the network, and the token and
        certificates for it. If all mirrors were promoted, restart the gateways without `mirror_source`.

  - alert: FlottaMirrorBehind
    expr: |-
      max by (namespace, flotta_cluster, table) (flotta_gateway_mirror_lag_seconds) > 300
        unless on (namespace, flotta_cluster, table) flotta_gateway_mirror_only_copy == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The mirror {{ $labels.table }} is up to {{ $value | humanizeDuration }} behind its source.'
      runbook: docs/reference/mirrors.md#stopped-mirrors
      description: >-
        These changes would be lost if the source failed. `flotta mirror` shows the progress. Check the network between
        the clusters.

  # The ranges bridge a failover, after which the new leader has to count the jobs first.
  # Consumers in a crash loop have leases but make no progress. Where that metric is missing, a lease suffices.
  - alert: FlottaQueueStalled
    expr: |-
      max by (namespace, flotta_cluster, table, queue)
        (max_over_time(flotta_storage_queue_oldest_ready_seconds[3m])) > 300
        unless on (namespace, flotta_cluster, table, queue) (
          max_over_time(flotta_storage_queue_consumers[3m]) > 0
            unless max_over_time(flotta_storage_queue_progressing[3m]) == 0
        )
        unless on (namespace, flotta_cluster, table, queue) max_over_time(flotta_storage_queue_progressing[3m]) > 0
        unless on (namespace, flotta_cluster, table, queue) max_over_time(flotta_storage_queue_paused[3m]) > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: 'The queue {{ $labels.queue }} in {{ $labels.table }} has ready jobs but no working consumer.'
      runbook: docs/how-to/troubleshoot/stalled-queue.md
      description: Start its workers, or check their logs for crashes.

  - alert: FlottaQueueBehind
    expr: |-
      max by (namespace, flotta_cluster, table, queue)
        (max_over_time(flotta_storage_queue_oldest_ready_seconds[3m])) > 3600
        unless on (namespace, flotta_cluster, table, queue) max_over_time(flotta_storage_queue_paused[3m]) > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'A job of {{ $labels.queue }} in {{ $labels.table }} has been ready for {{ $value | humanizeDuration }}.'
      runbook: docs/how-to/troubleshoot/stalled-queue.md
      description: Add workers, restart those that hang, or raise the limits.

  - alert: FlottaQueueDeadJobs
    expr: |-
      max by (namespace, flotta_cluster, table, queue) (max_over_time(flotta_storage_queue_jobs{state="dead"}[3m])) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'Dead jobs of {{ $labels.queue }} in {{ $labels.table }}: {{ $value }}.'
      runbook: docs/how-to/troubleshoot/stalled-queue.md#redrive-or-purge-dead-jobs
      description: >-
        `flotta queue dead` shows their errors. Fix the cause and run `flotta queue redrive`, or delete them with
        `flotta queue purge --dead`.

  - alert: FlottaSchedulesStopped
    expr: sum by (namespace, flotta_cluster) (flotta_storage_schedules_stopped) > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: 'Schedules that add no jobs: {{ $value }}.'
      runbook: docs/reference/schedules.md#schedules-that-stop
      description: >-
        `flotta status` names them, with the cause.

  - alert: FlottaNoBackup
    expr: |-
      group by (namespace, flotta_cluster)
        (flotta_service_info{service="admin"} or flotta_service_info{exported_service="admin"})
        unless on (namespace, flotta_cluster) flotta_admin_backup_last_success_timestamp_seconds
        or min by (namespace, flotta_cluster) (flotta_admin_backup_missing_tables) > 0
    for: 30m
    labels: {severity: warning}
    annotations:
      summary: Some or all tables have no backup.
      runbook: docs/how-to/back-up/back-up.md
      description: Run `flotta backup` for all tables every day, or turn on the archive.

  - alert: FlottaBackupOld
    expr: |-
      time() - max by (namespace, flotta_cluster)
        (flotta_admin_backup_oldest_table_timestamp_seconds or flotta_admin_backup_last_success_timestamp_seconds)
        > 2 * 86400
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: 'The newest backup of some tables is {{ $value | humanizeDuration }} old.'
      runbook: docs/how-to/back-up/back-up.md
      description: Run `flotta backup`, and find out why the scheduled backups did not complete.

  - alert: FlottaArchiveBehind
    expr: max by (namespace, flotta_cluster) (flotta_admin_archive_lag_seconds) > 60
    for: 10m
    labels: {severity: warning}
    annotations:
      summary: 'The archive is {{ $value | humanizeDuration }} behind.'
      runbook: docs/how-to/back-up/continuous-backup.md
      description: >-
        These changes would be lost if the cluster failed. `flotta archive` shows the cause, which is often its disk or
        S3.
