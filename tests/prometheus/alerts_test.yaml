# promtool test rules tests/prometheus/alerts_test.yaml: what tests/tests/deploy/monitoring.rs cannot make happen.
rule_files: [../../config/prometheus/alerts.yaml]
evaluation_interval: 30s
tests:
  # A node that is cut off sees the others as down. The others see only one.
  - name: one node is cut off
    interval: 30s
    input_series:
      - {series: 'rondo_partitions{owners="below_quorum", instance="n1"}', values: "0x20"}
      - {series: 'rondo_partitions{owners="below_quorum", instance="n3"}', values: "256x20"}
      - {series: 'rondo_members{state="down", instance="n1"}', values: "1x20"}
      - {series: 'rondo_members{state="down", instance="n3"}', values: "2x20"}
      - {series: 'rondo_ready{instance="n1"}', values: "1x20"}
    alert_rule_test:
      - {eval_time: 5m, alertname: RondoBelowQuorum, exp_alerts: []}
      - eval_time: 5m
        alertname: RondoNodeDown
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "1 member is down"
              description: "The other nodes do not reach a member. With three owners, every request still works, and writes for it are kept as hints."
              runbook: docs/guides/alerts.md#rondonodedown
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
  - name: an upgrade was left half-way
    interval: 4m
    input_series:
      - {series: 'rondo_build_info{version="0.1.0", instance="n1"}', values: "1x400"}
      - {series: 'rondo_build_info{version="0.2.0", instance="n2"}', values: "1x400"}
    promql_expr_test:
      - expr: ALERTS{alertname="RondoVersionsDiffer", alertstate="firing"}
        eval_time: 25h
        exp_samples: [{labels: 'ALERTS{alertname="RondoVersionsDiffer", alertstate="firing", severity="info"}', value: 1}]
  - name: a disk fails, another one is full, and a third returns damaged data
    interval: 30s
    input_series:
      - {series: 'rondo_engine_failing{instance="n1"}', values: "1x20"}
      - {series: 'rondo_store_low_disk{instance="n2"}', values: "1x20"}
      - {series: 'rondo_store_damaged_total{instance="n3"}', values: "0x5 2x15"}
      - {series: 'rondo_hints_refused_total{instance="n1"}', values: "0x5 9x15"}
      - {series: 'rondo_ready{instance="n1"}', values: "1x20"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RondoFailing", instance="n1"}', value: 1}
          - {labels: '{alertname="RondoDiskFull", instance="n2"}', value: 1}
          - {labels: '{alertname="RondoDamage", instance="n3"}', value: 1}
          - {labels: '{alertname="RondoHintsRefused", instance="n1"}', value: 1}
  - name: Prometheus loses all nodes
    interval: 30s
    input_series:
      - {series: 'rondo_ready{instance="n1"}', values: "1x4 stale"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 3m, exp_samples: []}
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{alertname="RondoNoMetrics"}', value: 1}]
  - name: one request in ten is slow and many are refused, while another cluster is fine
    interval: 30s
    input_series:
      - {series: 'rondo_ready{instance="n1"}', values: "1x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="a", operation="get", le="0.5"}', values: "0+900x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="a", operation="get", le="1.0"}', values: "0+1000x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="a", operation="get", le="+Inf"}', values: "0+1000x40"}
      - {series: 'rondo_http_requests_total{job="a", operation="get", status="429"}', values: "0+60x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="b", operation="get", le="0.5"}', values: "0+995x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="b", operation="get", le="1.0"}', values: "0+1000x40"}
      - {series: 'rondo_http_request_duration_seconds_bucket{job="b", operation="get", le="+Inf"}', values: "0+1000x40"}
      - {series: 'rondo_http_requests_total{job="b", operation="get", status="429"}', values: "0+15x40"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="RondoSlow", job="a"}', value: 1}
          - {labels: '{alertname="RondoRefusing", job="a"}', value: 1}
  - name: every batch gets a 200, but its line is slow, is refused or fails
    interval: 30s
    input_series:
      - {series: 'rondo_ready{instance="n1"}', values: "1x40"}
      - {series: 'rondo_http_requests_total{operation="batch", status="200"}', values: "0+1000x40"}
      - {series: 'rondo_batch_lines_total{op="put", status="204"}', values: "0+925x40"}
      - {series: 'rondo_batch_lines_total{op="put", status="429"}', values: "0+60x40"}
      - {series: 'rondo_batch_lines_total{op="put", status="503"}', values: "0+15x40"}
      - {series: 'rondo_batch_line_duration_seconds_bucket{op="put", le="0.5"}', values: "0+900x40"}
      - {series: 'rondo_batch_line_duration_seconds_bucket{op="put", le="1.0"}', values: "0+1000x40"}
      - {series: 'rondo_batch_line_duration_seconds_bucket{op="put", le="+Inf"}', values: "0+1000x40"}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="RondoErrors"}', value: 1}
          - {labels: '{alertname="RondoSlow"}', value: 1}
          - {labels: '{alertname="RondoRefusing"}', value: 1}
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
