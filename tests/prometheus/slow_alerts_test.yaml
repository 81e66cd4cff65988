# Alerts that take hours to fire. Evaluating all rules every 30 s for that long would take a minute.
rule_files: [../../config/prometheus/alerts.yaml]
evaluation_interval: 4m
tests:
  - name: a disk fills up, and another one has room for years
    interval: 4m
    input_series:
      - {series: 'rondo_disk_available_bytes{instance="n1"}', values: "100000000000-120000000x150"}
      - {series: 'rondo_disk_used_bytes{instance="n1"}', values: "100000000000+120000000x150"}
      - {series: 'rondo_disk_available_bytes{instance="n2"}', values: "100000000000-1000x150"}
      - {series: 'rondo_disk_used_bytes{instance="n2"}', values: "100000000000+1000x150"}
    promql_expr_test:
      - expr: count(ALERTS{alertname="RondoDiskFillsUp", alertstate="firing"})
        eval_time: 9h
        exp_samples: [{value: 1}]
  - name: a backup gets old, and in another cluster none ever succeeds
    interval: 10m
    input_series:
      - {series: 'rondo_last_backup_timestamp_seconds{job="a", instance="n1"}', values: "3600x200"}
      - {series: 'rondo_last_backup_timestamp_seconds{job="a", instance="n2"}', values: "0x200"}
      - {series: 'rondo_last_backup_timestamp_seconds{job="b", instance="n1"}', values: "0x200"}
      - {series: 'rondo_check_failing{job="a", instance="n1", check="backup_age"}', values: "0x162 1x38"}
      - {series: 'rondo_check_failing{job="a", instance="n2", check="backup_age"}', values: "0x200"}
      - {series: 'rondo_check_failing{job="b", instance="n1", check="backup"}', values: "0x156 1x44"}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RondoBackupFails"})
        eval_time: 28h
        exp_samples: [{labels: '{job="b"}', value: 1}]
      - {expr: 'count(ALERTS{alertname="RondoBackupOld"})', eval_time: 26h, exp_samples: []}
      - expr: count by (job) (ALERTS{alertname="RondoBackupOld"})
        eval_time: 28h
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: a backup is not consistent
    interval: 4m
    input_series:
      - {series: 'rondo_check_failing{job="a", instance="n2", check="backup_consistency"}', values: "0x2 1x10"}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertname="RondoBackupInconsistent", alertstate="firing"})
        eval_time: 40m
        exp_samples: [{labels: '{job="a"}', value: 1}]
  - name: an upgrade was left half-way
    interval: 4m
    input_series:
      - {series: 'rondo_build_info{version="0.1.0", instance="n1"}', values: "1x400"}
      - {series: 'rondo_build_info{version="0.2.0", instance="n2"}', values: "1x400"}
    promql_expr_test:
      - expr: ALERTS{alertname="RondoVersionsDiffer", alertstate="firing"}
        eval_time: 25h
        exp_samples: [{labels: 'ALERTS{alertname="RondoVersionsDiffer", alertstate="firing", severity="info"}', value: 1}]
  - name: n1 never recovers from a start, and n2 does within minutes
    interval: 4m
    input_series:
      - {series: 'rondo_ready{instance="n1"}', values: "0x400"}
      - {series: 'rondo_store_untrusted_partitions{instance="n1"}', values: "9x400"}
      - {series: 'rondo_repair_peers_differing{instance="n1"}', values: "2x400"}
      - {series: 'rondo_reaping_delayed_by_members{instance="n1"}', values: "1x400"}
      - {series: 'rondo_ready{instance="n2"}', values: "0 1x400"}
      - {series: 'rondo_store_untrusted_partitions{instance="n2"}', values: "9x5 0x400"}
      - {series: 'rondo_repair_peers_differing{instance="n2"}', values: "2x5 0x400"}
      - {series: 'rondo_reaping_delayed_by_members{instance="n2"}', values: "1x5 0x400"}
    promql_expr_test:
      - expr: count by (alertname, instance) (max_over_time(ALERTS{alertstate="firing"}[25h]))
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="RondoNotReady", instance="n1"}', value: 1}
          - {labels: '{alertname="RondoIncomplete", instance="n1"}', value: 1}
          - {labels: '{alertname="RondoDiffering", instance="n1"}', value: 1}
          - {labels: '{alertname="RondoReapingDelayed", instance="n1"}', value: 1}
