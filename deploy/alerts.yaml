# Prometheus alerting rules. They assume that a job named `sqlrep` scrapes /metrics on every node.
groups:
  - name: sqlrep
    rules:
      - alert: SqlrepNodeGone
        expr: up{job="sqlrep"} == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} is unreachable; losing another node may stop writes"
      - alert: SqlrepNoLeader
        expr: max by (job) (sqlrep_raft_state{state="leader"}) == 0
        for: 30s
        annotations:
          summary: "The cluster has no leader and can't accept writes; start the missing nodes"
      - alert: SqlrepOutOfService
        expr: sqlrep_out_of_service == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} is out of service and hasn't been repaired; see /status"
      - alert: SqlrepDiskFull
        expr: sqlrep_disk_full == 1
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its Raft log"
      - alert: SqlrepSlowDisk
        expr: histogram_quantile(0.99, rate(sqlrep_log_sync_seconds_bucket[5m])) > 0.1
        for: 10m
        annotations:
          summary: "High fsync latency on {{ $labels.instance }} may slow down writes"
      - alert: SqlrepClientsRefused
        expr: sqlrep_proposer_waiting_requests > 10000 or sqlrep_readers_waiting_requests > 3000
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is overloaded and about to reject requests"
      - alert: SqlrepCheckpointsFail
        expr: increase(sqlrep_checkpoint_failures_total[15m]) > 0
        annotations:
          summary: "{{ $labels.instance }} failed to checkpoint its database file"
      - alert: SqlrepExtensionsDiffer
        expr: sqlrep_extension_differences > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} and another node have different extensions; see /status"
      - alert: SqlrepMountLost
        expr: sqlrep_mount_check_failing == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} has lost its mount's marker or rejects it; see /status"
      - alert: SqlrepQueuedWritesFail
        expr: increase(sqlrep_queue_failures_total[5m]) > 0
        annotations:
          summary: "Queued writes failed on {{ $labels.instance }}; see its log for the errors"
      - alert: SqlrepBackupBehind
        expr: sqlrep_backup_behind_seconds > 60
        for: 5m
        annotations:
          summary: "The backup is lagging behind {{ $labels.instance }}; see the leader's log"
      - alert: SqlrepBackupUnproven
        expr: sqlrep_backup_proof_age_seconds > 172800
        annotations:
          summary: "The backup of {{ $labels.instance }} hasn't been verified for two days"
      - alert: SqlrepBackupMaintenanceFails
        expr: >-
          sqlrep_backup_snapshot_failing + sqlrep_backup_compaction_failing
          + sqlrep_backup_retention_failing > 0
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} fails to maintain its continuous backup; see /status"
      - alert: SqlrepAutoBackupFails
        expr: sqlrep_auto_backup_failing == 1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} fails to upload its scheduled backup; see /status"
      - alert: SqlrepAutoRestoreFailed
        expr: sqlrep_auto_restore_failing == 1 and sqlrep_uptime_seconds < 3600
        annotations:
          summary: "{{ $labels.instance }} failed to download its backup and started without it"
      - alert: SqlrepAutoVacuumFails
        expr: sqlrep_auto_vacuum_failing == 1
        for: 10m
        annotations:
          summary: "Automatic VACUUM failed on {{ $labels.instance }}; see /status"
      - alert: SqlrepAutoOptimizeFails
        expr: sqlrep_auto_optimize_failing == 1
        for: 10m
        annotations:
          summary: "Automatic PRAGMA optimize failed on {{ $labels.instance }}; see /status"
      - alert: SqlrepChangeFeedFails
        expr: sqlrep_change_feed_failing == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} fails to store or fetch change events; see /status"
      - alert: SqlrepChangeFeedGap
        expr: increase(sqlrep_change_feed_gaps_total[15m]) > 0
        annotations:
          summary: "A consumer of the change feed on {{ $labels.instance }} has missed changes"
      - alert: SqlrepWebhookBehind
        expr: max by (job) (sqlrep_webhook_lag_seconds) > 60
        for: 5m
        annotations:
          summary: "The webhook's receiver is lagging, and misses changes if the backlog overflows"
      - alert: SqlrepWebhookFails
        expr: max by (job) (sqlrep_webhook_failing) == 1
        for: 5m
        annotations:
          summary: "Requests to the webhook fail; see /status on the leader"
      - alert: SqlrepWebhookDropsEvents
        expr: increase(sqlrep_webhook_dropped_bodies_total[15m]) > 0
        annotations:
          summary: "{{ $labels.instance }} dropped events after its last attempt to deliver them"
