# Alert rules for Prometheus. docs/guides/alerts.md says what each one means and what to do.
groups:
  - name: rondo
    rules:
      - alert: RondoBelowQuorum
        expr: 'min by (namespace, job) (rondo_partitions{owners="below_quorum"}) > 0'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} {{ if eq $value 1.0 }}partition is{{ else }}partitions are{{ end }} below quorum: requests for the affected keys fail"
          description: "A majority of the replicas of some keys are down or unreachable. Quorum reads and writes of those keys get a 503. Other keys still work."
          runbook: docs/guides/alerts.md#rondobelowquorum
      - alert: RondoNodeDown
        expr: 'min by (namespace, job) (rondo_members{state="down"}) > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} {{ if eq $value 1.0 }}member is{{ else }}members are{{ end }} down"
          description: "A member is unreachable. With N=3, quorum requests still work, and other nodes store the writes it misses as hints."
          runbook: docs/guides/alerts.md#rondonodedown
      - alert: RondoNoMetrics
        # A cluster that was seen within a day, or none at all.
        expr: '(group by (namespace, job) (last_over_time(rondo_ready[1d])) unless on (namespace, job) rondo_ready) or absent_over_time(rondo_ready[1d])'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus cannot scrape any node of a cluster"
          description: "All nodes are down, or Prometheus cannot reach them. No other alert can fire for this cluster meanwhile."
          runbook: docs/guides/alerts.md#rondonometrics
      - alert: RondoNotReady
        expr: rondo_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is running but not accepting clients"
          description: "The node is waiting for other nodes, replaying its log or copying data."
          runbook: docs/guides/alerts.md#rondonotready
      - alert: RondoFailing
        expr: rondo_engine_failing == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: "Writes to the node's disk are failing. The node rejects further writes, and the other replicas accept them."
          runbook: docs/guides/alerts.md#rondofailing
      - alert: RondoDiskFull
        expr: rondo_store_low_disk == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is rejecting writes because its disk is full"
          description: "The file system has less than `disk.reserve_bytes` free. Writes that need this node fail with a 507. Reads and deletes still work."
          runbook: docs/guides/alerts.md#rondodiskfull
      - alert: RondoDiskSlow
        # The average bridges scrapes at which the check passes, such as those between rare writes.
        expr: 'avg_over_time(rondo_check_failing{check="slow_disk"}[2m]) > 0.5'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "Commit log syncs are taking 100 ms or more, or far longer than on the other nodes. That delays the writes that need this node."
          runbook: docs/guides/alerts.md#rondodiskslow
      - alert: RondoDiskHung
        expr: 'rondo_check_failing{check="hung_disk"} == 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is not responding"
          description: "A read, write or sync is blocked. Only the other replicas are storing new writes."
          runbook: docs/guides/alerts.md#rondodiskhung
      - alert: RondoProcessStalls
        expr: 'avg_over_time(rondo_check_failing{check="stalls"}[2m]) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The process on {{ $labels.instance }} keeps stalling"
          description: "The process is starved of CPU, swapped out or paused, or responds far more slowly than the other nodes. Requests sent to this node are slow."
          runbook: docs/guides/alerts.md#rondoprocessstalls
      - alert: RondoPacketsLost
        expr: 'rondo_check_failing{check="network"} == 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "Large packets are lost between {{ $labels.instance }} and another member"
          description: "Small packets arrive, so an MTU is probably wrong. The path is not used. rondo status names the node to check."
          runbook: docs/guides/alerts.md#rondopacketslost
      - alert: RondoDiskFillsUp
        expr: predict_linear(rondo_disk_available_bytes[6h], 4 * 86400) < 0 and rondo_disk_available_bytes < 4 * rondo_disk_used_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four days"
          description: "This estimate is based on the growth rate of the last six hours."
          runbook: docs/guides/alerts.md#rondodiskfillsup
      - alert: RondoErrors
        expr: 'sum by (namespace, job) (rate(rondo_http_requests_total{operation!="probe", status=~"5.."}[5m]) or rate(rondo_batch_lines_total{status=~"5.."}[5m])) / sum by (namespace, job) (rate(rondo_http_requests_total{operation!~"probe|batch"}[5m]) or rate(rondo_http_requests_total{operation="batch", status!="200"}[5m]) or rate(rondo_batch_lines_total[5m])) > 0.01'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of requests are failing"
          description: "Clients are getting server errors (5xx)."
          runbook: docs/guides/alerts.md#rondoerrors
      - alert: RondoSlow
        expr: 'histogram_quantile(0.99, sum by (namespace, job, le) (rate(rondo_http_request_duration_seconds_bucket{operation=~"get|put"}[5m]) or rate(rondo_batch_line_duration_seconds_bucket{op=~"get|put"}[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The p99 request latency is {{ $value | humanizeDuration }}"
          description: "Single-key GETs or PUTs are slow."
          runbook: docs/guides/alerts.md#rondoslow
      - alert: RondoRefusing
        expr: 'sum by (namespace, job) (rate(rondo_http_requests_total{status="429"}[5m]) or rate(rondo_batch_lines_total{status="429"}[5m])) > 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} requests per second are being rejected"
          description: "Clients are exceeding the capacity of the nodes, or a bucket or token limit."
          runbook: docs/guides/alerts.md#rondorefusing
      - alert: RondoDamage
        expr: increase(rondo_store_damaged_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk"
          description: "The node detected a checksum mismatch. It serves the data from other replicas and replaces the damaged rows."
          runbook: docs/guides/alerts.md#rondodamage
      - alert: RondoIncomplete
        expr: rondo_store_untrusted_partitions > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may be missing writes in {{ $value }} partition{{ if ne $value 1.0 }}s{{ end }}"
          description: "After an unclean shutdown or a start from an outdated disk, a node does not count towards reads until it has compared its data with the other replicas. This is taking too long."
          runbook: docs/guides/alerts.md#rondoincomplete
      - alert: RondoHintsRefused
        expr: increase(rondo_hints_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no room for more hints"
          description: "The node has stopped storing writes for a member that is down. When the member returns, it receives them through anti-entropy, which is slower."
          runbook: docs/guides/alerts.md#rondohintsrefused
      - alert: RondoDiffering
        expr: rondo_repair_peers_differing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has been out of sync with {{ $value }} member{{ if ne $value 1.0 }}s{{ end }} for an hour"
          description: "Replicas normally converge within seconds."
          runbook: docs/guides/alerts.md#rondodiffering
      - alert: RondoReapingDelayed
        expr: rondo_reaping_delayed_by_members > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "Reaping of deleted objects is blocked by {{ $value }} member{{ if ne $value 1.0 }}s{{ end }}"
          description: "Deleted and expired objects keep using disk space until all members respond."
          runbook: docs/guides/alerts.md#rondoreapingdelayed
      - alert: RondoBucketUnavailable
        expr: 'max by (namespace, job) (rondo_check_failing{check="quorum"} unless on (namespace, job, instance) rondo_partitions{owners="below_quorum"} > 0) == 1'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Requests for some keys in a bucket are failing"
          description: "A majority of replicas are up, but the bucket's N, R or W requires more, or the replicas are still waiting for data."
          runbook: docs/guides/alerts.md#rondobucketunavailable
      - alert: RondoPodsMissing
        expr: 'max by (namespace, job) (rondo_check_failing{check="pods"}) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The StatefulSet has fewer pods than the cluster has members, broken pods block a rollout, or a permission is missing"
          description: "Run `kubectl scale -n {{ $labels.namespace }} statefulset/NAME --replicas=COUNT`. `rondo status` shows the name and count, the broken pods, or the missing permission."
          runbook: docs/guides/alerts.md#rondopodsmissing
      - alert: RondoStopWaits
        expr: 'rondo_check_failing{check="stopping"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was told to stop, but the cluster still needs it"
          description: "A rollout or eviction is waiting for another node. `rondo status` names that node."
          runbook: docs/guides/alerts.md#rondostopwaits
      - alert: RondoTooFewMembers
        expr: 'min by (namespace, job) (rondo_check_failing{check="owners"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Some keys are under-replicated because the cluster is too small"
          description: "The cluster has fewer members than a bucket's replication factor (N)."
          runbook: docs/guides/alerts.md#rondotoofewmembers
      - alert: RondoRegionUnused
        expr: 'min by (namespace, job) (rondo_check_failing{check="regions"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A region has no replicas of some buckets"
          description: "Some buckets are stored only in the first region, or a region has members but no replica slots."
          runbook: docs/guides/alerts.md#rondoregionunused
      - alert: RondoReplicasMisplaced
        expr: 'max by (namespace, job) (rondo_check_failing{check="placement"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A single failure could take down several replicas of a key"
          description: "Members that replicate the same keys share a machine, or a member is running outside its zone."
          runbook: docs/guides/alerts.md#rondoreplicasmisplaced
      - alert: RondoZonesUneven
        expr: 'min by (namespace, job) (rondo_check_failing{check="zones"}) == 1'
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A zone has too few nodes"
          description: "The zone's members store more than their share. `rondo status` says where to add nodes."
          runbook: docs/guides/alerts.md#rondozonesuneven
      - alert: RondoDiskAlmostFull
        expr: 'min by (namespace, job) (rondo_check_failing{check="space"}) == 1'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A member's disk is almost full"
          description: "The member has less than 10 % of its data capacity left."
          runbook: docs/guides/alerts.md#rondodiskalmostfull
      - alert: RondoQuotaNear
        expr: 'max by (namespace, job) (rondo_check_failing{check="quota"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A bucket is close to its quota"
          description: "The bucket will reject writes once it reaches its quota. `rondo status` names the bucket."
          runbook: docs/guides/alerts.md#rondoquotanear
      - alert: RondoQuotaReached
        expr: 'max by (namespace, job) (rondo_check_failing{check="quota_reached"}) == 1'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A bucket has reached its quota"
          description: "Writes to the bucket are rejected. `rondo status` names the bucket."
          runbook: docs/guides/alerts.md#rondoquotareached
      - alert: RondoConversionSlow
        expr: 'max by (namespace, job) (rondo_check_failing{check="conversion"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A bucket is closed for its conversion"
          description: "Requests to the bucket are rejected. `rondo status` shows the progress."
          runbook: docs/guides/alerts.md#rondoconversionslow
      - alert: RondoNameUnknown
        expr: 'rondo_check_failing{check="names"} == 1'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot resolve another node's host name"
          description: "The host name of a member or seed does not resolve."
          runbook: docs/guides/alerts.md#rondonameunknown
      - alert: RondoMoveStuck
        expr: 'max by (namespace, job) (rondo_check_failing{check="move"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A partition transfer is stuck"
          description: "A data transfer for a join, a leave or a change of N is making no progress."
          runbook: docs/guides/alerts.md#rondomovestuck
      - alert: RondoReplicaBehind
        expr: 'rondo_check_failing{check="behind"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} knows of a replica that is behind"
          description: "A member responds, but lacks writes. rondo status shows which one, and whether it is catching up."
          runbook: docs/guides/alerts.md#rondoreplicabehind
      - alert: RondoHintsStuck
        expr: 'rondo_check_failing{check="hints"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its hints"
          description: "A member is up, but is not accepting the writes it missed."
          runbook: docs/guides/alerts.md#rondohintsstuck
      - alert: RondoIntentsStuck
        expr: 'rondo_check_failing{check="intents"} == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has keys that are blocked by an unfinished transaction"
          description: "A transaction can be neither completed nor rolled back, so requests for its keys fail."
          runbook: docs/guides/alerts.md#rondointentsstuck
      - alert: RondoKeyNeedsWrite
        expr: 'rondo_check_failing{check="keys"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a key that must be rewritten"
          description: "A key's siblings are near or above their size limit, or its only replica was damaged."
          runbook: docs/guides/alerts.md#rondokeyneedswrite
      - alert: RondoBackupFails
        expr: 'max by (namespace, job) (rondo_check_failing{check="backup"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No backup has succeeded, or the last backup failed or is unencrypted"
          description: "The cluster has no complete backup, the last backup could not be written, or it is unencrypted while others in the same location are encrypted."
          runbook: docs/guides/alerts.md#rondobackupfails
      - alert: RondoClockWrong
        expr: 'rondo_check_failing{check="clock"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock on {{ $labels.instance }} is wrong"
          description: "The node's clock differs from the majority's. Expiry follows the majority's time, so values can expire early if another clock drifts too."
          runbook: docs/guides/alerts.md#rondoclockwrong
      - alert: RondoCertificateExpires
        expr: 'rondo_check_failing{check="certificate"} == 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate on {{ $labels.instance }} expires soon or has expired"
          description: "Once the certificate expires, clients and other nodes reject new connections."
          runbook: docs/guides/alerts.md#rondocertificateexpires
      - alert: RondoTokenExpires
        expr: 'rondo_check_failing{check="token"} == 1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "An access token in use on {{ $labels.instance }} expires soon or has expired"
          description: "Once the token expires, its clients get a 401. `rondo status` names the token."
          runbook: docs/guides/alerts.md#rondotokenexpires
      - alert: RondoMemoryScarce
        expr: 'rondo_check_failing{check="memory"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is low on memory and is rejecting requests"
          description: "The process is using 75 % of its memory limit."
          runbook: docs/guides/alerts.md#rondomemoryscarce
      - alert: RondoExportFails
        expr: 'rondo_check_failing{check="export"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is dropping traces or log lines"
          description: "The trace collector is rejecting traces, or nothing is reading the node's stderr. Requests are unaffected."
          runbook: docs/guides/alerts.md#rondoexportfails
      - alert: RondoBackupInconsistent
        expr: 'max by (namespace, job) (rondo_check_failing{check="backup_consistency"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is not consistent"
          description: "The backup was taken without a snapshot while transactions were running, so it may contain only part of a transaction."
          runbook: docs/guides/alerts.md#rondobackupinconsistent
      - alert: RondoBackupOld
        expr: 'time() - max by (namespace, job) (rondo_last_backup_timestamp_seconds > 0) and max by (namespace, job) (rondo_check_failing{check="backup_age"}) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: "The last complete backup is older than `backup_age_hours`."
          runbook: docs/guides/alerts.md#rondobackupold
      - alert: RondoRegionLags
        expr: max by (namespace, job, region) (rondo_region_lag_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Replication to region {{ $labels.region }} is {{ $value | humanizeDuration }} behind"
          description: "The region is unreachable, or its link is too slow. If the region that accepted the pending writes is lost, so are the writes."
          runbook: docs/guides/alerts.md#rondoregionlags
      - alert: RondoIndexUnfinished
        expr: rondo_check_failing{check="index"} == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been building an index for six hours"
          description: "Queries on that index use the other replicas, and fail if too few have finished building it."
          runbook: docs/guides/alerts.md#rondoindexunfinished
      - alert: RondoGroupLarge
        expr: rondo_check_failing{check="group"} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has a group of keys that is far larger than the average partition"
          description: "A group is never split, so all of its data and load stay on the replicas of one partition."
          runbook: docs/guides/alerts.md#rondogrouplarge
      - alert: RondoDataSetAside
        expr: rondo_check_failing{check="aside"} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} still has the old data of a member that was removed or declared lost"
          description: "The data uses disk space, and may hold the only copy of some writes."
          runbook: docs/guides/alerts.md#rondodatasetaside
      - alert: RondoVersionsDiffer
        expr: count by (namespace, job) (count by (namespace, job, version) (rondo_build_info)) > 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The nodes are running {{ $value }} different releases"
          description: "An upgrade has not reached all nodes. The cluster works, but new features stay disabled until every node runs the new release."
          runbook: docs/guides/alerts.md#rondoversionsdiffer
