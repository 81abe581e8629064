# Rules for Prometheus, in addition to those of etcd's mixin. Each cluster needs a job of its own.
groups:
  - name: etcdd
    rules:
      # A member that is down reports nothing. So a cluster is recognized by its metrics of the last
      # day, for as long as Prometheus has targets for it.
      - alert: etcddQuorumLost
        expr: |
          group by (namespace, job) (last_over_time(etcdd_build_info[1d]))
          and group by (namespace, job) (up)
          unless max by (namespace, job) (etcd_server_has_leader) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No member of this cluster reports a leader, so the cluster accepts no writes.
          description: "`etcdctl doctor` shows which members are missing, and how to recover."

      # The lowest age counts, because followers learn of a backup later than the leader. A member
      # that has seen no backup shows the time since its start, and is left out.
      - alert: etcddBackupOld
        expr: |
          min by (namespace, job) (etcdd_backup_age_seconds unless etcdd_backup_exists == 0)
          > 2 * max by (namespace, job) (etcdd_backup_interval_seconds)
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The newest backup is older than two intervals.
          description: "`etcdctl autopilot events` shows why backups fail."

      - alert: etcddBackupMissing
        expr: max by (namespace, job) (etcdd_backup_exists) == 0
        for: 30m
        labels: { severity: critical }
        annotations:
          summary: No member finds a backup of this cluster in its target.
          description: "`etcdctl autopilot events` shows why backups fail."

      - alert: etcddBackupChainBroken
        expr: max by (namespace, job) (etcdd_backup_chain_broken) > 0
        labels: { severity: warning }
        annotations:
          summary: A backup file was missing or damaged, so the cluster starts a new chain.
          description: "`etcdctl autopilot events` names the backup. Check the target's storage."

      - alert: etcddBackupBlocked
        expr: max by (namespace, job, reason) (etcdd_backup_blocked) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The backup target has a second tip, refuses this cluster, or is not pruned.
          description: "`etcdctl doctor` shows the cause, and the command that ends it."

      - alert: etcddStandbyLagging
        expr: etcdd_standby_lag_seconds > 30
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A standby lags, so its promotion would lose the latest writes.
          description: Check the network between the regions, and the standby's disk.

      - alert: etcddSplitBrain
        expr: max by (namespace, job) (etcdd_timeline_conflicts) > 0
        labels: { severity: critical }
        annotations:
          summary: Members of this cluster are on different timelines.
          description: "`etcdctl doctor` shows both sides, and how to keep either."

      - alert: etcddCertificateExpiring
        expr: max by (namespace, job, kind) (etcdd_certificates_expiring) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: A certificate is near the end of its life, and has not been renewed.
          description: "`etcdctl doctor` shows the time that is left, and what to do."

      - alert: etcddAuditRecordsDropped
        expr: max by (namespace, job, instance) (increase(etcdd_audit_records_dropped_total[15m])) > 0
        labels: { severity: warning }
        annotations:
          summary: A member drops records of its audit log.
          description: An output is full, failing or too slow, or a user has too many refused calls. See the member's log.
