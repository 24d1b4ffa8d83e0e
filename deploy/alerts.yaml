# Prometheus alerting rules. They assume that a job named `sqlrep` scrapes /metrics on every node.
# Adjust the limits of the two rules for slow mounts to your application. Each rule after them
# belongs to one of the problems that `sqlrep status` shows.
groups:
  - name: sqlrep
    rules:
      - alert: SqlrepNodeGone
        expr: up{job="sqlrep"} == 0
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} is unreachable; losing another node may stop writes"
      - alert: SqlrepSlowMountCommits
        expr: histogram_quantile(0.99, rate(sqlrep_mount_commit_seconds_bucket[5m])) > 0.5
        for: 10m
        annotations:
          summary: "1% of the commits on {{ $labels.instance }} take over 0.5 s; check disks and network"
      - alert: SqlrepLongMountLockWaits
        expr: histogram_quantile(0.99, rate(sqlrep_mount_lock_wait_seconds_bucket[5m])) > 2.5
        for: 10m
        annotations:
          summary: "writers on {{ $labels.instance }} wait over 2.5 s for the lock; see sqlrep activity"
      - alert: SqlrepTwoClusters
        expr: sqlrep_problem{kind="two_clusters"} == 1
        annotations:
          summary: "{{ $labels.instance }} is claimed by two clusters; see its log"
      - alert: SqlrepNoLeader
        expr: sqlrep_problem{kind="no_leader"} == 1
        for: 30s
        annotations:
          summary: "{{ $labels.instance }} has no leader and can't accept writes; start the missing nodes"
      - alert: SqlrepMemberUnreachable
        expr: sqlrep_problem{kind="member_unreachable"} == 1
        for: 2m
        annotations:
          summary: "A member doesn't respond to {{ $labels.instance }}; losing another may stop writes"
      - alert: SqlrepOutOfService
        expr: sqlrep_problem{kind="out_of_service"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} is out of service and hasn't been repaired; see /status"
      - alert: SqlrepSuspected
        expr: sqlrep_problem{kind="suspected"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} can't decide whether its data has diverged; see /status"
      - alert: SqlrepDiskStalled
        expr: sqlrep_problem{kind="disk_stalled"} == 1
        annotations:
          summary: "The disk of {{ $labels.instance }} doesn't complete its syncs"
      - alert: SqlrepDiskFull
        expr: sqlrep_problem{kind="disk_full"} == 1
        annotations:
          summary: "{{ $labels.instance }} has no disk space for its Raft log"
      - alert: SqlrepDiskLow
        expr: sqlrep_problem{kind="disk_low"} == 1
        annotations:
          summary: "{{ $labels.instance }} is running out of disk space"
      - alert: SqlrepCheckpointsFail
        expr: sqlrep_problem{kind="checkpoint_failed"} == 1
        annotations:
          summary: "{{ $labels.instance }} failed to checkpoint its database file"
      - alert: SqlrepSlowDisk
        expr: sqlrep_problem{kind="slow_disk"} == 1
        for: 10m
        annotations:
          summary: "High fsync latency on {{ $labels.instance }} may slow down writes"
      - alert: SqlrepClientsRefused
        expr: sqlrep_problem{kind="overloaded"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} is overloaded and about to reject requests"
      - alert: SqlrepInternalError
        expr: sqlrep_problem{kind="internal_error"} == 1
        annotations:
          summary: "A statement failed with an internal error on {{ $labels.instance }}; see its log"
      - alert: SqlrepTwoVoters
        expr: sqlrep_problem{kind="two_voters"} == 1
        for: 15m
        annotations:
          summary: "The cluster has only two voters, so losing either stops writes"
      - alert: SqlrepCertificateExpires
        expr: sqlrep_problem{kind="certificate_expiring"} == 1
        annotations:
          summary: "A certificate of {{ $labels.instance }} has expired or is about to; see /status"
      - alert: SqlrepReloadFails
        expr: sqlrep_problem{kind="reload_failing"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has an invalid certificate or users file; see /status"
      - alert: SqlrepUpgradeIncomplete
        expr: sqlrep_problem{kind="upgrade_incomplete"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} waits for other nodes to be upgraded; see /status"
      - alert: SqlrepStaleIndex
        expr: sqlrep_problem{kind="stale_index"} == 1
        annotations:
          summary: "{{ $labels.instance }} has found an index that needs a REINDEX; see /status"
      - alert: SqlrepExtensionsDiffer
        expr: sqlrep_problem{kind="extensions_differ"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} and another node have different extensions; see /status"
      - alert: SqlrepUsersDiffer
        expr: sqlrep_problem{kind="users_differ"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} and another voter have different users files; see /status"
      - alert: SqlrepBackupKeysDiffer
        expr: sqlrep_problem{kind="backup_keys_differ"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} and another voter have different backup keys; see /status"
      - alert: SqlrepMountLost
        expr: sqlrep_problem{kind="mount_lost"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} has lost its mount's marker or rejects it; see /status"
      - alert: SqlrepUnreplicatedFile
        expr: sqlrep_problem{kind="unreplicated_file"} == 1
        annotations:
          summary: "{{ $labels.instance }} has a database that isn't replicated; see /status"
      - alert: SqlrepMountUnused
        expr: sqlrep_problem{kind="mount_unused"} == 1
        for: 5m
        annotations:
          summary: "the application on {{ $labels.instance }} hasn't opened its mount; see /status"
      - alert: SqlrepApplicationStopped
        expr: sqlrep_problem{kind="application_stopped"} == 1
        annotations:
          summary: "an application on {{ $labels.instance }} isn't running under sqlrep; start it"
      - alert: SqlrepApplicationFailing
        expr: sqlrep_problem{kind="application_failing"} == 1
        annotations:
          summary: "an application on {{ $labels.instance }} doesn't keep running; see its log"
      - alert: SqlrepPortUnreachable
        expr: sqlrep_problem{kind="port_unreachable"} == 1
        annotations:
          summary: "{{ $labels.instance }} can't reach the port of an application; see /status"
      - alert: SqlrepTakeoverBlocked
        expr: sqlrep_problem{kind="takeover_blocked"} == 1
        annotations:
          summary: "{{ $labels.instance }} couldn't start an application; see /status"
      - alert: SqlrepDatabaseNearLimit
        expr: sqlrep_problem{kind="database_near_limit"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has a nearly full database; see /status"
      - alert: SqlrepKeyTableNearLimit
        expr: sqlrep_problem{kind="key_table_near_limit"} == 1
        annotations:
          summary: "The table of idempotency keys is nearly full, so writes with a key may fail"
      - alert: SqlrepMirrorFails
        expr: sqlrep_problem{kind="mirror_failing"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} fails to update its mirror; see its log"
      - alert: SqlrepQueuedWritesFail
        expr: sqlrep_problem{kind="queued_write_failed"} == 1
        annotations:
          summary: "Queued writes failed on {{ $labels.instance }}; see its log for the errors"
      - alert: SqlrepBackupFails
        expr: sqlrep_problem{kind="backup_failing"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} fails to upload its continuous backup; see /status"
      - alert: SqlrepBackupBehind
        expr: sqlrep_problem{kind="backup_behind"} == 1
        for: 5m
        annotations:
          summary: "The backup is lagging behind {{ $labels.instance }}; see the leader's log"
      - alert: SqlrepBackupFilesLost
        expr: sqlrep_problem{kind="backup_files_lost"} == 1
        annotations:
          summary: "{{ $labels.instance }} found backup files deleted; check lifecycle rules"
      - alert: SqlrepBackupNotShared
        expr: sqlrep_problem{kind="backup_not_shared"} == 1
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} has its own backup directory; see docs/backups/set-up.md"
      - alert: SqlrepBackupUnproven
        expr: sqlrep_problem{kind="backup_unverified"} == 1
        annotations:
          summary: "The backup of {{ $labels.instance }} hasn't been verified for two days"
      - alert: SqlrepBackupMaintenanceFails
        expr: sqlrep_problem{kind="backup_maintenance_failing"} == 1
        for: 15m
        annotations:
          summary: "{{ $labels.instance }} fails to maintain its continuous backup; see /status"
      - alert: SqlrepAutoBackupFails
        expr: sqlrep_problem{kind="auto_backup_failing"} == 1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} fails to upload its scheduled backup; see /status"
      - alert: SqlrepAutoRestoreFailed
        expr: sqlrep_problem{kind="auto_restore_failed"} == 1
        annotations:
          summary: "{{ $labels.instance }} failed to download its backup and started without it"
      - alert: SqlrepAutoVacuumFails
        expr: sqlrep_problem{kind="auto_vacuum_failing"} == 1
        for: 10m
        annotations:
          summary: "Automatic VACUUM failed on {{ $labels.instance }}; see /status"
      - alert: SqlrepAutoOptimizeFails
        expr: sqlrep_problem{kind="auto_optimize_failing"} == 1
        for: 10m
        annotations:
          summary: "Automatic PRAGMA optimize failed on {{ $labels.instance }}; see /status"
      - alert: SqlrepChangeFeedFails
        expr: sqlrep_problem{kind="change_feed_failing"} == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} fails to store or fetch change events; see /status"
      - alert: SqlrepChangeFeedGap
        expr: sqlrep_problem{kind="change_feed_gap"} == 1
        annotations:
          summary: "A consumer of the change feed on {{ $labels.instance }} has missed changes"
      - alert: SqlrepWebhookBehind
        expr: sqlrep_problem{kind="webhook_behind"} == 1
        for: 5m
        annotations:
          summary: "The webhook's receiver is lagging, and misses changes if the backlog overflows"
      - alert: SqlrepWebhookFails
        expr: sqlrep_problem{kind="webhook_failing"} == 1
        for: 5m
        annotations:
          summary: "Requests to the webhook fail; see /status on the leader"
      - alert: SqlrepWebhookDropsEvents
        expr: sqlrep_problem{kind="webhook_dropped_events"} == 1
        annotations:
          summary: "{{ $labels.instance }} dropped events after its last attempt to deliver them"
