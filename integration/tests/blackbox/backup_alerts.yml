# Cases for `promtool test rules`. Each job is a cluster. Its member b has just started.
rule_files: [../../../packaging/helm/etcdd/files/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - { series: 'etcdd_backup_age_seconds{job="good",instance="a"}', values: 200+0x40 }
      - { series: 'etcdd_backup_exists{job="good",instance="a"}', values: 1+0x40 }
      - { series: 'etcdd_backup_interval_seconds{job="good",instance="a"}', values: 300+0x40 }
      - { series: 'etcdd_backup_age_seconds{job="good",instance="b"}', values: 5+0x40 }
      - { series: 'etcdd_backup_exists{job="good",instance="b"}', values: 0+0x40 }
      - { series: 'etcdd_backup_interval_seconds{job="good",instance="b"}', values: 300+0x40 }
      - { series: 'etcdd_backup_age_seconds{job="old",instance="a"}', values: 0+60x40 }
      - { series: 'etcdd_backup_exists{job="old",instance="a"}', values: 1+0x40 }
      - { series: 'etcdd_backup_interval_seconds{job="old",instance="a"}', values: 300+0x40 }
      - { series: 'etcdd_backup_age_seconds{job="old",instance="b"}', values: 5+0x40 }
      - { series: 'etcdd_backup_exists{job="old",instance="b"}', values: 0+0x40 }
      - { series: 'etcdd_backup_interval_seconds{job="old",instance="b"}', values: 300+0x40 }
      - { series: 'etcdd_backup_age_seconds{job="none",instance="a"}', values: 0+60x40 }
      - { series: 'etcdd_backup_exists{job="none",instance="a"}', values: 0+0x40 }
      - { series: 'etcdd_backup_interval_seconds{job="none",instance="a"}', values: 300+0x40 }
      - { series: 'etcdd_backup_chain_broken{job="good",instance="a"}', values: 0+0x40 }
      - { series: 'etcdd_backup_chain_broken{job="broken",instance="a"}', values: 1+0x40 }
      - { series: 'etcdd_backup_blocked{job="good",reason="hold"}', values: 0+0x40 }
      - { series: 'etcdd_backup_blocked{job="cloned",reason="second_writer"}', values: 1+0x40 }
      - { series: 'etcdd_standby_lag_seconds{job="good",instance="c"}', values: 1+0x40 }
      - { series: 'etcdd_standby_lag_seconds{job="partitioned",instance="c"}', values: 0+60x40 }
      - { series: 'etcdd_timeline_conflicts{job="good",instance="a"}', values: 0+0x40 }
      - { series: 'etcdd_timeline_conflicts{job="split",instance="a"}', values: 2+0x40 }
      - { series: 'etcdd_certificates_expiring{job="good",kind="user"}', values: 0+0x40 }
      - { series: 'etcdd_certificates_expiring{job="expiring",kind="user"}', values: 1+0x40 }
      - { series: 'etcdd_audit_records_dropped_total{job="good",instance="a"}', values: 7+0x40 }
      - { series: 'etcdd_audit_records_dropped_total{job="full",instance="a"}', values: 0+1x40 }
      - { series: 'etcdd_build_info{job="good",instance="a"}', values: 1+0x40 }
      - { series: 'up{job="good",instance="a"}', values: 1+0x40 }
      - { series: 'etcd_server_has_leader{job="good",instance="a"}', values: 1+0x40 }
      - { series: 'etcd_server_has_leader{job="good",instance="b"}', values: 0+0x40 }
      - { series: 'etcdd_build_info{job="minority",instance="a"}', values: 1+0x40 }
      - { series: 'up{job="minority",instance="a"}', values: 1+0x40 }
      - { series: 'etcd_server_has_leader{job="minority",instance="a"}', values: 0+0x40 }
      - { series: 'etcdd_build_info{job="down",instance="a"}', values: 1+0x10 stale }
      - { series: 'up{job="down",instance="a"}', values: 1+0x10 0+0x29 }
      - { series: 'etcd_server_has_leader{job="down",instance="a"}', values: 1+0x10 stale }
      - { series: 'etcdd_build_info{job="retired",instance="a"}', values: 1+0x10 stale }
      - { series: 'up{job="retired",instance="a"}', values: 1+0x10 stale }
      - { series: 'up{job="unrelated",instance="a"}', values: 0+0x40 }
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - { labels: '{alertname="etcddQuorumLost",job="minority"}', value: 1 }
          - { labels: '{alertname="etcddQuorumLost",job="down"}', value: 1 }
          - { labels: '{alertname="etcddBackupOld",job="old"}', value: 1 }
          - { labels: '{alertname="etcddBackupMissing",job="none"}', value: 1 }
          - { labels: '{alertname="etcddBackupChainBroken",job="broken"}', value: 1 }
          - { labels: '{alertname="etcddBackupBlocked",job="cloned"}', value: 1 }
          - { labels: '{alertname="etcddStandbyLagging",job="partitioned"}', value: 1 }
          - { labels: '{alertname="etcddSplitBrain",job="split"}', value: 1 }
          - { labels: '{alertname="etcddCertificateExpiring",job="expiring"}', value: 1 }
          - { labels: '{alertname="etcddAuditRecordsDropped",job="full"}', value: 1 }
