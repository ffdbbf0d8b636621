# Prometheus alerting rules. `promtool check rules` accepts this file as it is, and the chart wraps it in a PrometheusRule. Each
# alert links to its heading in docs/operations/monitoring.md.
groups:
  - name: lakebase
    rules:
      # Not an outage: a lakebase that is still being created (term 0), or that a user has fenced.
      - alert: LakebaseUnavailable
        expr: |-
          max by (namespace, cluster) (lakebase_operator_condition{type="Available"}) == 0
          and max by (namespace, cluster) (lakebase_operator_term) > 0
          unless max by (namespace, cluster) (lakebase_operator_condition{type="Fenced"}) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }} takes no writes"
          runbook_url: docs/operations/monitoring.md#lakebaseunavailable
      - alert: LakebaseWithoutQuorum
        expr: |-
          max by (namespace, cluster) (lakebase_operator_condition{type="WriteQuorum"}) == 0
          and max by (namespace, cluster) (lakebase_operator_term) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: fewer than a majority of the safekeepers answer, commits wait"
          runbook_url: docs/operations/monitoring.md#lakebasewithoutquorum
      - alert: LakebasePageServersAway
        expr: |-
          max by (namespace, cluster) (lakebase_operator_condition{type="PageService"}) == 0
          and max by (namespace, cluster) (lakebase_operator_term) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: pages that computes do not have cannot be read"
          runbook_url: docs/operations/monitoring.md#lakebasepageserversaway
      - alert: LakebaseObjectStorageFails
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="ObjectStorage"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: object storage takes nothing, disks fill up"
          runbook_url: docs/operations/monitoring.md#lakebaseobjectstoragefails
      - alert: LakebaseMigrationHoldsWal
        expr: max by (namespace, cluster) (lakebase_operator_migration_stalled_seconds) > 10 * 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a migration has stalled, and the source's disk fills with WAL"
          runbook_url: docs/operations/monitoring.md#lakebasemigrationholdswal
      - alert: LakebaseMigrationOld
        expr: max by (namespace, cluster) (lakebase_operator_migration_age_seconds) > 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a migration began more than a week ago, and its slot keeps WAL"
          runbook_url: docs/operations/monitoring.md#lakebasemigrationold
      - alert: LakebaseCertificatesEnd
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="Certificates"}) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }} has certificates that nobody renews"
          runbook_url: docs/operations/monitoring.md#lakebasecertificatesend
      - alert: LakebaseDegraded
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="Degraded"}) == 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }} works, and something needs a person: its status says what"
          runbook_url: docs/operations/monitoring.md#lakebasedegraded
      - alert: LakebaseShardTooLarge
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="ShardsFit"}) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a shard outgrows the memory of its page server"
          runbook_url: docs/operations/monitoring.md#lakebaseshardtoolarge
      - alert: LakebaseNotFaultTolerant
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="FaultTolerant"}) == 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }} would not survive the loss of one node or zone"
          runbook_url: docs/operations/monitoring.md#lakebasenotfaulttolerant
      - alert: LakebaseUnattended
        expr: |-
          count by (namespace, cluster) (lakebase_safekeeper_logs)
          unless max by (namespace, cluster) (lakebase_operator_term)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "No operator looks after {{ $labels.namespace }}/{{ $labels.cluster }}: a lost primary would not be replaced"
          runbook_url: docs/operations/monitoring.md#lakebaseunattended
      - alert: LakebaseSafekeeperDiskFull
        expr: lakebase_safekeeper_disk_full > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} has no room for WAL"
          runbook_url: docs/operations/monitoring.md#lakebasesafekeeperdiskfull
      - alert: LakebaseSegmentsDamaged
        expr: increase(lakebase_safekeeper_damaged_segments_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} has read WAL that its disk had changed"
          runbook_url: docs/operations/monitoring.md#lakebasesegmentsdamaged
      - alert: LakebaseLayersLost
        expr: lakebase_pageserver_lost_layers > 0
        labels: {severity: critical}
        annotations:
          summary: "Objects that {{ $labels.namespace }}/{{ $labels.pod }} needs are gone from the bucket"
          runbook_url: docs/operations/monitoring.md#lakebaselayerslost
      - alert: LakebasePagesPoisoned
        expr: increase(lakebase_pageserver_poisoned_total[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} has pages that cannot be read: a record did not go into them"
          runbook_url: docs/operations/monitoring.md#lakebasepagespoisoned
      - alert: LakebaseReadsFail
        expr: sum by (namespace, cluster) (rate(lakebase_compute_block_failures_total[5m])) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: queries end with errors, since page servers do not give pages"
          runbook_url: docs/operations/monitoring.md#lakebasereadsfail
      - alert: LakebaseWritersSlowed
        expr: max by (namespace, cluster) (lakebase_compute_flush_delay_microseconds) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: writers are slowed, since page servers or object storage cannot follow"
          runbook_url: docs/operations/monitoring.md#lakebasewritersslowed
      - alert: LakebaseBackupOld
        expr: |-
          max by (namespace, cluster) (lakebase_operator_backup_overdue{kind="backup"}) == 1
          or max by (namespace, cluster) (lakebase_operator_backup_failures{kind="backup"}) >= 3
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: backups fail or are overdue"
          runbook_url: docs/operations/monitoring.md#lakebasebackupold
      - alert: LakebaseBackupUnproven
        expr: |-
          max by (namespace, cluster) (lakebase_operator_backup_overdue{kind="proof"}) == 1
          or max by (namespace, cluster) (lakebase_operator_backup_failures{kind="proof"}) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the verification of its backup has failed or is overdue"
          runbook_url: docs/operations/monitoring.md#lakebasebackupunproven
      - alert: LakebaseBackupsVanished
        expr: time() - max by (namespace, cluster) (lakebase_operator_backup_vanished_timestamp_seconds) < 86400
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: backups have vanished from their store"
          runbook_url: docs/operations/monitoring.md#lakebasebackupsvanished
      - alert: LakebaseStreamBehind
        expr: |-
          max by (namespace, cluster) (lakebase_operator_condition{type="Streaming"}) == 0
          or max by (namespace, cluster) (lakebase_shipper_gap) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the stream of its WAL lags, has a gap, or is sealed"
          runbook_url: docs/operations/monitoring.md#lakebasestreambehind
      - alert: LakebaseSealedButWritable
        expr: |-
          max by (namespace, cluster) (lakebase_shipper_sealed) == 1
          and max by (namespace, cluster) (lakebase_operator_condition{type="Fenced"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: a standby has taken over, and this lakebase is not fenced"
          runbook_url: docs/operations/monitoring.md#lakebasesealedbutwritable
      - alert: LakebaseStandbyLoginsDiffer
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="LoginsMatch"}) == 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the standby lacks passwords or the authority of its source"
          runbook_url: docs/operations/monitoring.md#lakebasestandbyloginsdiffer
      - alert: LakebasePromotedWithoutBackup
        expr: max by (namespace, cluster) (lakebase_operator_standby_unprotected_seconds) > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: it has had no backup since its promotion"
          runbook_url: docs/operations/monitoring.md#lakebasepromotedwithoutbackup
      - alert: LakebaseCommitsHeld
        expr: max by (namespace, cluster) (lakebase_compute_commits_held) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: commits wait, since its stream is more than maxLoss behind"
          runbook_url: docs/operations/monitoring.md#lakebasecommitsheld
      - alert: LakebasePoolersAway
        expr: |-
          max by (namespace, cluster) (lakebase_operator_condition{type="Pooler"}) == 0
          and max by (namespace, cluster) (lakebase_operator_condition{type="Available"}) == 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: no pooler takes clients"
          runbook_url: docs/operations/monitoring.md#lakebasepoolersaway
      - alert: LakebaseLakehouseBehind
        expr: max by (namespace, cluster) (lakebase_operator_condition{type="Lakehouse"}) == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: tables of its lakehouse lag or have stopped"
          runbook_url: docs/operations/monitoring.md#lakebaselakehousebehind
      # PostgreSQL's own metrics. Other exporters use the same names, so each rule is limited to the pods of computes.
      - alert: LakebaseConnectionsNearLimit
        expr: |-
          sum by (namespace, cluster, pod) (pg_stat_activity_count)
          > 0.8 * max by (namespace, cluster, pod) (pg_settings_max_connections)
          and on (namespace, pod) lakebase_compute_term
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} uses more than 80% of max_connections"
          runbook_url: docs/operations/monitoring.md#lakebaseconnectionsnearlimit
      - alert: LakebaseLockWaits
        expr: pg_lock_waits_longest_seconds > 1 * 60 and on (namespace, pod) lakebase_compute_term
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "A session of {{ $labels.namespace }}/{{ $labels.pod }} has waited minutes for a lock"
          runbook_url: docs/operations/monitoring.md#lakebaselockwaits
      - alert: LakebaseTransactionOld
        expr: |-
          pg_long_running_transactions_oldest_timestamp_seconds > 60 * 60
          and on (namespace, pod) lakebase_compute_term
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "A transaction of {{ $labels.namespace }}/{{ $labels.pod }} has been open for an hour"
          runbook_url: docs/operations/monitoring.md#lakebasetransactionold
      - alert: LakebaseTransactionIdsOld
        expr: |-
          max by (namespace, cluster, pod) (pg_database_wraparound_age_datfrozenxid_seconds)
          > clamp_max(2 * max by (namespace, cluster, pod) (pg_settings_autovacuum_freeze_max_age), 1.5e9)
          and on (namespace, pod) lakebase_compute_term
        for: 15m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: vacuum does not freeze old transaction ids, writes will stop"
          runbook_url: docs/operations/monitoring.md#lakebasetransactionidsold
      - alert: LakebaseDeadRows
        expr: |-
          pg_stat_user_tables_n_dead_tup > 100000 + pg_stat_user_tables_n_live_tup
          and on (namespace, pod) lakebase_compute_term
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: {{ $labels.relname }} in {{ $labels.datname }} has more dead rows than live ones"
          runbook_url: docs/operations/monitoring.md#lakebasedeadrows
      - alert: LakebaseSlotInactive
        expr: pg_replication_slots_active == 0 and on (namespace, pod) lakebase_compute_term
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: nobody reads the replication slot {{ $labels.slot_name }}"
          runbook_url: docs/operations/monitoring.md#lakebaseslotinactive
      - alert: LakebaseSlotNearLimit
        expr: |-
          pg_replication_slots_safe_wal_size_bytes < pg_replication_slots_pg_wal_lsn_diff
          and on (namespace, pod) lakebase_compute_term
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the replication slot {{ $labels.slot_name }} keeps more than half of the WAL that it may"
          runbook_url: docs/operations/monitoring.md#lakebaseslotnearlimit
      - alert: LakebaseSlotInvalid
        expr: pg_replication_slots_is_invalid == 1 and on (namespace, pod) lakebase_compute_term
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.cluster }}: the replication slot {{ $labels.slot_name }} cannot be read any more"
          runbook_url: docs/operations/monitoring.md#lakebaseslotinvalid
      - alert: LakebaseMetricsQueryFails
        expr: pg_exporter_query_failed == 1 and on (namespace, pod) lakebase_compute_term
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.namespace }}/{{ $labels.pod }} lacks the metrics of the query {{ $labels.query }}"
          runbook_url: docs/operations/monitoring.md#lakebasemetricsqueryfails
