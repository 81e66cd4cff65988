# Alert rules for Prometheus. docs/guides/alerts.md says what each one means and what to do.
groups:
  - name: rondo
    rules:
      - alert: RondoBelowQuorum
        expr: 'min by (namespace, job) (rondo_partitions{owners="below_quorum"}) > 0'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $value }} {{ if eq $value 1.0 }}partition is{{ else }}partitions are{{ end }} below quorum: requests for such keys fail"
          description: "More than half of the owners of some keys are away. Quorum reads and writes of these keys get a 503. Other keys work."
          runbook: docs/guides/alerts.md#rondobelowquorum
      - alert: RondoNodeDown
        expr: 'min by (namespace, job) (rondo_members{state="down"}) > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} {{ if eq $value 1.0 }}member is{{ else }}members are{{ end }} down"
          description: "The other nodes do not reach a member. With three owners, every request still works, and writes for it are kept as hints."
          runbook: docs/guides/alerts.md#rondonodedown
      - alert: RondoNoMetrics
        # A cluster that was seen within a day, or none at all.
        expr: '(group by (namespace, job) (last_over_time(rondo_ready[1d])) unless on (namespace, job) rondo_ready) or absent_over_time(rondo_ready[1d])'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Prometheus reads metrics of no node of a cluster"
          description: "All nodes are down, or Prometheus cannot reach them. All other alerts are silent then."
          runbook: docs/guides/alerts.md#rondonometrics
      - alert: RondoNotReady
        expr: rondo_ready == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} runs, but accepts no clients"
          description: "The node waits for something: other nodes, its log, or data that it copies."
          runbook: docs/guides/alerts.md#rondonotready
      - alert: RondoFailing
        expr: rondo_engine_failing == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot write to its disk"
          description: "Writes to the node's disk fail. It refuses them, and the other owners take them."
          runbook: docs/guides/alerts.md#rondofailing
      - alert: RondoDiskFull
        expr: rondo_store_low_disk == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full"
          description: "The file system has less than `disk.reserve_bytes` left. Writes that need this node fail with a 507. Reads and deletes work."
          runbook: docs/guides/alerts.md#rondodiskfull
      - alert: RondoDiskSlow
        # The average bridges scrapes at which the check passes, such as those between rare writes.
        expr: 'avg_over_time(rondo_check_failing{check="slow_disk"}[2m]) > 0.5'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow"
          description: "Syncs of its commit log take 100 ms or more. Writes that need this node wait for them."
          runbook: docs/guides/alerts.md#rondodiskslow
      - alert: RondoDiskHung
        expr: 'rondo_check_failing{check="hung_disk"} == 1'
        for: 30s
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} hangs"
          description: "A write or sync of its commit log does not return. Only the other replicas store new writes."
          runbook: docs/guides/alerts.md#rondodiskhung
      - alert: RondoProcessStalls
        expr: 'avg_over_time(rondo_check_failing{check="stalls"}[2m]) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The process on {{ $labels.instance }} keeps stalling"
          description: "It is starved of CPU, swapped out or paused. Requests that are sent to this node are slow."
          runbook: docs/guides/alerts.md#rondoprocessstalls
      - alert: RondoDiskFillsUp
        expr: predict_linear(rondo_disk_available_bytes[6h], 4 * 86400) < 0 and rondo_disk_available_bytes < 4 * rondo_disk_used_bytes
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The disk of {{ $labels.instance }} will be full within four days"
          description: "The node's disk fills at the rate of the last six hours."
          runbook: docs/guides/alerts.md#rondodiskfillsup
      - alert: RondoErrors
        expr: 'sum by (namespace, job) (rate(rondo_http_requests_total{operation!="probe", status=~"5.."}[5m]) or rate(rondo_batch_lines_total{status=~"5.."}[5m])) / sum by (namespace, job) (rate(rondo_http_requests_total{operation!~"probe|batch"}[5m]) or rate(rondo_http_requests_total{operation="batch", status!="200"}[5m]) or rate(rondo_batch_lines_total[5m])) > 0.01'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the requests fail"
          description: "Clients get errors from the server."
          runbook: docs/guides/alerts.md#rondoerrors
      - alert: RondoSlow
        expr: 'histogram_quantile(0.99, sum by (namespace, job, le) (rate(rondo_http_request_duration_seconds_bucket{operation=~"get|put"}[5m]) or rate(rondo_batch_line_duration_seconds_bucket{op=~"get|put"}[5m]))) > 0.5'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The slowest hundredth of the requests takes more than {{ $value | humanizeDuration }}"
          description: "GETs or PUTs of single keys are slow."
          runbook: docs/guides/alerts.md#rondoslow
      - alert: RondoRefusing
        expr: 'sum by (namespace, job) (rate(rondo_http_requests_total{status="429"}[5m]) or rate(rondo_batch_lines_total{status="429"}[5m])) > 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} requests per second are refused"
          description: "Clients send more than the nodes, or the limits of a bucket or a token, allow."
          runbook: docs/guides/alerts.md#rondorefusing
      - alert: RondoDamage
        expr: increase(rondo_store_damaged_total[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has found damaged data on its disk"
          description: "Checksums did not match. The node answers with the copies of other owners, and replaces the damaged rows."
          runbook: docs/guides/alerts.md#rondodamage
      - alert: RondoIncomplete
        expr: rondo_store_untrusted_partitions > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} may lack writes in {{ $value }} partition{{ if ne $value 1.0 }}s{{ end }}"
          description: "After an unclean end, or with an old copy of its disk, a node compares its data with the other owners before its reads count. This takes too long."
          runbook: docs/guides/alerts.md#rondoincomplete
      - alert: RondoHintsRefused
        expr: increase(rondo_hints_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no room for further hints"
          description: "Writes for a member that is down are not kept any more. Anti-entropy brings them when the member is back, which takes longer."
          runbook: docs/guides/alerts.md#rondohintsrefused
      - alert: RondoDiffering
        expr: rondo_repair_peers_differing > 0
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has differed from {{ $value }} member{{ if ne $value 1.0 }}s{{ end }} for an hour"
          description: "Replicas should agree within seconds."
          runbook: docs/guides/alerts.md#rondodiffering
      - alert: RondoReapingDelayed
        expr: rondo_reaping_delayed_by_members > 0
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "Deleted objects stay on the disks, because of {{ $value }} member{{ if ne $value 1.0 }}s{{ end }}"
          description: "Rows of deleted and expired objects can only go once all members have answered."
          runbook: docs/guides/alerts.md#rondoreapingdelayed
      - alert: RondoBucketUnavailable
        expr: 'max by (namespace, job) (rondo_check_failing{check="quorum"} unless on (namespace, job, instance) rondo_partitions{owners="below_quorum"} > 0) == 1'
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Requests for some keys of a bucket fail"
          description: "Most owners are there, but too few for the N, R or W of a bucket, or they still wait for their data."
          runbook: docs/guides/alerts.md#rondobucketunavailable
      - alert: RondoPodsMissing
        expr: 'max by (namespace, job) (rondo_check_failing{check="pods"}) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The StatefulSet has fewer pods than the cluster has members, or they lack a right"
          description: "Run `kubectl scale -n {{ $labels.namespace }} statefulset/NAME --replicas=COUNT`. `rondo status` has the name and the count, or the right that is missing."
          runbook: docs/guides/alerts.md#rondopodsmissing
      - alert: RondoStopWaits
        expr: 'rondo_check_failing{check="stopping"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} was told to stop, but the cluster cannot spare it"
          description: "A rollout or an eviction waits for another node. `rondo status` says for which."
          runbook: docs/guides/alerts.md#rondostopwaits
      - alert: RondoTooFewMembers
        expr: 'min by (namespace, job) (rondo_check_failing{check="owners"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Keys have fewer copies than their N"
          description: "The cluster has fewer members than the N of a bucket."
          runbook: docs/guides/alerts.md#rondotoofewmembers
      - alert: RondoRegionUnused
        expr: 'min by (namespace, job) (rondo_check_failing{check="regions"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "A region has no copies of some buckets"
          description: "Buckets are in the first region only, or a region has members but no places."
          runbook: docs/guides/alerts.md#rondoregionunused
      - alert: RondoReplicasMisplaced
        expr: 'max by (namespace, job) (rondo_check_failing{check="placement"}) == 1'
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "One failure may take several replicas of a key"
          description: "Members with the same keys share a machine, or a member runs outside its zone."
          runbook: docs/guides/alerts.md#rondoreplicasmisplaced
      - alert: RondoZonesUneven
        expr: 'min by (namespace, job) (rondo_check_failing{check="zones"}) == 1'
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "A zone has too few nodes"
          description: "Its members store more than their share. `rondo status` says where to add nodes."
          runbook: docs/guides/alerts.md#rondozonesuneven
      - alert: RondoDiskAlmostFull
        expr: 'min by (namespace, job) (rondo_check_failing{check="space"}) == 1'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of a member is almost full"
          description: "Less than a tenth of the room for data is left."
          runbook: docs/guides/alerts.md#rondodiskalmostfull
      - alert: RondoQuotaNear
        expr: 'max by (namespace, job) (rondo_check_failing{check="quota"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A bucket uses most of its quota"
          description: "It will refuse writes when it reaches the quota. `rondo status` names it."
          runbook: docs/guides/alerts.md#rondoquotanear
      - alert: RondoQuotaReached
        expr: 'max by (namespace, job) (rondo_check_failing{check="quota_reached"}) == 1'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A bucket has reached its quota"
          description: "Its writes are refused. `rondo status` names it."
          runbook: docs/guides/alerts.md#rondoquotareached
      - alert: RondoNameUnknown
        expr: 'rondo_check_failing{check="names"} == 1'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot resolve the name of another node"
          description: "The name server has no address for a member or a seed."
          runbook: docs/guides/alerts.md#rondonameunknown
      - alert: RondoMoveStuck
        expr: 'max by (namespace, job) (rondo_check_failing{check="move"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "A move of partitions is stuck"
          description: "A join, a leave or a change of N makes no progress."
          runbook: docs/guides/alerts.md#rondomovestuck
      - alert: RondoHintsStuck
        expr: 'rondo_check_failing{check="hints"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot deliver its hints"
          description: "A member is up, but does not take the writes that it has missed."
          runbook: docs/guides/alerts.md#rondohintsstuck
      - alert: RondoIntentsStuck
        expr: 'rondo_check_failing{check="intents"} == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has keys that wait for a transaction"
          description: "A transaction can be neither completed nor undone, so requests on its keys fail."
          runbook: docs/guides/alerts.md#rondointentsstuck
      - alert: RondoKeyNeedsWrite
        expr: 'rondo_check_failing{check="keys"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a key that needs a write"
          description: "The versions of a key take more than 64 MiB, or its only copy was damaged."
          runbook: docs/guides/alerts.md#rondokeyneedswrite
      - alert: RondoBackupFails
        expr: 'max by (namespace, job) (rondo_check_failing{check="backup"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "No backup has succeeded, or the last one has failed or is not encrypted"
          description: "The cluster has no complete backup, the last one could not be written, or it is a plain one beside encrypted ones."
          runbook: docs/guides/alerts.md#rondobackupfails
      - alert: RondoClockWrong
        expr: 'rondo_check_failing{check="clock"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong"
          description: "It differs from the clocks of most members. Lifetimes follow those, so a second wrong clock can end them early."
          runbook: docs/guides/alerts.md#rondoclockwrong
      - alert: RondoCertificateExpires
        expr: 'rondo_check_failing{check="certificate"} == 1'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A certificate of {{ $labels.instance }} expires soon, or has expired"
          description: "After its end, clients and other nodes refuse new connections."
          runbook: docs/guides/alerts.md#rondocertificateexpires
      - alert: RondoTokenExpires
        expr: 'rondo_check_failing{check="token"} == 1'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "An access token that {{ $labels.instance }} sees in use expires soon, or has expired"
          description: "After it expires, its clients get a 401. rondo status names the token."
          runbook: docs/guides/alerts.md#rondotokenexpires
      - alert: RondoMemoryScarce
        expr: 'rondo_check_failing{check="memory"} == 1'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} refuses requests for lack of memory"
          description: "The process has used three quarters of its memory limit."
          runbook: docs/guides/alerts.md#rondomemoryscarce
      - alert: RondoExportFails
        expr: 'rondo_check_failing{check="export"} == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} loses traces or lines of its log"
          description: "The collector of traces refuses them, or the reader of stderr has stalled. Requests are not affected."
          runbook: docs/guides/alerts.md#rondoexportfails
      - alert: RondoBackupInconsistent
        expr: 'max by (namespace, job) (rondo_check_failing{check="backup_consistency"}) == 1'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is not consistent"
          description: "It was made without a snapshot while transactions ran, so a restore may bring back half of a transaction."
          runbook: docs/guides/alerts.md#rondobackupinconsistent
      - alert: RondoBackupOld
        expr: 'time() - max by (namespace, job) (rondo_last_backup_timestamp_seconds > 0) and max by (namespace, job) (rondo_check_failing{check="backup_age"}) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The last backup is {{ $value | humanizeDuration }} old"
          description: "There are backups, but no complete one within `backup_age_hours`."
          runbook: docs/guides/alerts.md#rondobackupold
      - alert: RondoRegionLags
        expr: max by (namespace, job, region) (rondo_region_lag_seconds) > 60
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Writes have waited for the region {{ $labels.region }} for {{ $value | humanizeDuration }}"
          description: "The region is out of reach, or its link is too slow. It lacks these writes if their own region is lost."
          runbook: docs/guides/alerts.md#rondoregionlags
      - alert: RondoIndexUnfinished
        expr: rondo_check_failing{check="index"} == 1
        for: 6h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has been building an index for six hours"
          description: "Queries of that index use the other owners, and fail if too few of them have finished."
          runbook: docs/guides/alerts.md#rondoindexunfinished
      - alert: RondoGroupLarge
        expr: rondo_check_failing{check="group"} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} has a group of keys that is far larger than its share"
          description: "A group never splits, so its data and its requests fall on the owners of one partition."
          runbook: docs/guides/alerts.md#rondogrouplarge
      - alert: RondoDataSetAside
        expr: rondo_check_failing{check="aside"} == 1
        for: 1h
        labels: {severity: info}
        annotations:
          summary: "{{ $labels.instance }} keeps the data of a member that was given up"
          description: "It takes space, and may have the only copies of some writes."
          runbook: docs/guides/alerts.md#rondodatasetaside
      - alert: RondoVersionsDiffer
        expr: count by (namespace, job) (count by (namespace, job, version) (rondo_build_info)) > 1
        for: 1d
        labels: {severity: info}
        annotations:
          summary: "The nodes run {{ $value }} different releases"
          description: "An upgrade has not reached all nodes. They work together, but new features wait for all of them."
          runbook: docs/guides/alerts.md#rondoversionsdiffer
