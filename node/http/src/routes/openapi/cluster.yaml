# The operations on the cluster and on a node. `../openapi.rs` explains the short forms.

operations:
  getWelcome:
    tags: [Node]
    summary: Five curl commands to try
    responses:
      200: {description: 'The commands, as text.', content: {text/plain; charset=utf-8: {schema: {type: string}}}}
  getCluster:
    tags: [Cluster]
    summary: Members, partitions and health
    responses: {200: {description: The cluster as this node sees it., json: $Cluster}}
  getRepair:
    tags: [Cluster]
    summary: Progress of anti-entropy and scrub on this node
    responses:
      200:
        description: Totals since the node started, and its sync status with each peer that shares keys with it.
        json: $Repair
  beginRepair:
    tags: [Cluster]
    summary: Compares this node's data with all its peers now
    description: Nodes also compare their data automatically every few seconds, so this request is never necessary.
    requestBody: {required: false, json: $RepairWanted}
    responses: {202: {description: The names of the peers being compared., json: $RepairBegun}}
    errors: [MediaType, TimedOut]
  getLastBackup:
    tags: [Backups]
    summary: The last complete backup
    responses: {200: {description: The last complete backup known to any member., json: $LastBackup}}
  noteBackup:
    tags: [Backups]
    summary: Records a complete backup on all members
    description: '`rondo backup` sends this request. A backup that began before the last one is ignored.'
    parameters: [$RondoBy]
    requestBody: {required: true, json: $FinishedBackup}
    responses: {200: {description: The last complete backup., json: $LastBackup}}
    errors: [MediaType, TimedOut]
  reportBackupFinding:
    tags: [Backups]
    summary: Reports a finding of `rondo backup` or `rondo restore` in the status
    description: The node keeps the finding until the next backup is recorded, or until it restarts.
    parameters: [$RondoBy]
    requestBody: {required: true, json: $BackupFinding}
    responses: {200: {description: The finding., json: $BackupFinding}}
    errors: [MediaType, TimedOut]
  askForSnapshot:
    tags: [Backups]
    summary: Takes, renews or releases a snapshot of the linearizable buckets, for `rondo backup`
    description: Request and response use a binary format that may change between releases.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: The snapshot, or why there is none.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  surveyPartitions:
    tags: [Backups]
    summary: Syncs the replicas of a range of partitions, for `rondo backup`
    description: Request and response use a binary format that may change between releases.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: A replica of each partition, and the digest of its rows.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
      202:
        description: 'With `Prefer: respond-async`, a late response, whose body follows when it is ready.'
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  askForTransactionMarks:
    tags: [Backups]
    summary: Reports whether a transaction has run, for `rondo backup`
    description: Request and response use a binary format that may change between releases.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: A marker per member that changes whenever it stores a transaction.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  copyPartition:
    tags: [Backups]
    summary: The next rows of a partition, for `rondo backup`
    description: Request and response use a binary format that may change between releases.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: A page of rows.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
      202:
        description: 'With `Prefer: respond-async`, a late response, whose body follows when it is ready.'
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, UnavailableRead, TimedOut]
  getTransfers:
    tags: [Members]
    summary: Partitions moving between members
    responses: {200: {description: What each member is copying and removing., json: $Transfers}}
  getEvents:
    tags: [Members]
    summary: Cluster events
    parameters:
      - name: limit
        in: query
        description: 'Maximum number of events. Default: 100.'
        schema: {type: integer, minimum: 1, maximum: 1000}
      - {name: before, in: query, description: The `next` of the previous page., schema: {type: integer, minimum: 0}}
    responses: {200: {description: 'A page of events, newest first. Every node keeps the last 10,000.', json: $Events}}
  readLog:
    tags: [Node]
    summary: The last lines of this node's log
    responses: {200: {description: 'The level, and up to 1,000 lines, oldest first.', json: $Log}}
    errors: [NotReady]
    head: {operationId: headLog}
  setLogLevel:
    tags: [Node]
    summary: Changes this node's log level until it restarts
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $LogLevel}
    responses:
      200: {description: 'The current level. With `plan`, the level is only checked.', json: $LogLevel}
    errors: [MediaType, NotReady]
  leave:
    tags: [Members]
    summary: Makes a member hand over its data and leave
    description: >-
      `node` defaults to the node that receives the request. It exits with status 0 after the handover.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: false, json: $LeaveWanted}
    responses: &changed
      200: {description: 'With `plan`: what would move, including moves in progress.', json: $PlannedChange}
      202:
        description: The change was accepted, and begins within 10 s.
        headers: {Location: $Progress}
        json: $AcceptedChange
    errors: &refused [NoSuchMember, ChangeRefused, MediaType]
  stay:
    tags: [Members]
    summary: Cancels a member's departure
    description: The member gets its partitions back.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $StayWanted}
    responses: *changed
    errors: *refused
  remove:
    tags: [Members]
    summary: Removes a member that is down, abandoning its data
    description: The other members copy its partitions from each other.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $RemoveWanted}
    responses: *changed
    errors: *refused
  replace:
    tags: [Members]
    summary: Replaces a member that is down with a new member
    description: The new member must have joined. A node with an empty data directory joins automatically.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $ReplaceWanted}
    responses: *changed
    errors: *refused
  planJoin:
    tags: [Members]
    summary: Shows what would move if a node joined
    description: Needs `plan=true`. A node with an empty data directory joins automatically.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $JoinPlanned}
    responses: {200: {description: 'What would move, including moves in progress.', json: $PlannedChange}}
    errors: *refused
  setWeight:
    tags: [Members]
    summary: Changes a member's share of the data
    description: The share is proportional to the weight.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $WeightWanted}
    responses: *changed
    errors: *refused
  setZone:
    tags: [Members]
    summary: Moves a member to another zone
    description: A key's replicas are placed in different zones if possible.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $ZoneWanted}
    responses: *changed
    errors: *refused
  setRegions:
    tags: [Members]
    summary: Assigns replica slots to regions
    description: >-
      A bucket uses the first N slots. If only one region is named, members without a region join it. Otherwise they
      join the region named after their zone.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $RegionsWanted}
    responses: *changed
    errors: *refused
  recover:
    tags: [Members]
    summary: Continues without members that are permanently lost
    description: >-
      Use this after losing a majority of the voters or of a partition's replicas; otherwise, remove or replace the
      dead member. Writes that only the lost members acknowledged are gone. All other members must agree.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $RecoverWanted}
    responses:
      200:
        description: 'Without `confirm`, or with `plan`: what would be lost. Nothing has changed.'
        json: $RecoveryLosses
      202:
        description: Every survivor has agreed. The data moves in the background.
        headers: {Location: $Progress}
        json: $RecoveryLosses
    errors: [NoSuchMember, ChangeRefused, MediaType, NotStored, TimedOut]
  acceptLoss:
    tags: [Members]
    summary: Reopens a linearizable bucket that lost keys in a recovery
    description: >-
      Until then, the bucket rejects requests with `bucket-lost`. Afterwards, its counters may go backwards, and lost
      locks are released.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $AcceptLossWanted}
    responses:
      200: {description: 'The bucket accepts requests. With `plan`, nothing has changed.', json: $AcceptedLoss}
    errors: [MediaType, NotStored, TimedOut]
  getHints:
    tags: [Cluster]
    summary: Hints that this node keeps for other nodes
    responses:
      200:
        description: Number and size of the hints, in total and per target node.
        json: $Hints
  getPartitions:
    tags: [Cluster]
    summary: The replicas of every partition
    responses:
      200:
        description: The replicas, as indexes into `members`, and the future replicas of moving partitions.
        json: $Ring
  getConsole:
    tags: [Node]
    summary: The console, for a browser
    responses: {200: {description: A page., content: {text/html; charset=utf-8: {schema: {type: string}}}}}
    errors: [Busy]
  getConsoleFile:
    tags: [Node]
    summary: A console file
    responses:
      200:
        description: A script or a style sheet.
        content:
          text/javascript; charset=utf-8: {schema: {type: string}}
          text/html; charset=utf-8: {schema: {type: string}}
          text/css; charset=utf-8: {schema: {type: string}}
    errors: [NoSuchFile, Busy]
  getRing:
    tags: [Cluster]
    summary: A key's partition and replicas
    parameters:
      - {name: bucket, in: query, required: true, description: The bucket., schema: $BucketName, example: fruit}
      - {name: key, in: query, required: true, description: The key., schema: $Key, example: apple}
    responses:
      200:
        description: The key's token, partition, replicas (in order) and fallbacks.
        json: $Place
  getStaleness:
    tags: [Cluster]
    summary: Estimate of how stale reads are
    responses:
      200:
        description: >-
          An estimate from the latencies that this node has measured. `estimates` is empty if there are too few samples.
        json: $Staleness
  getLocal:
    tags: [Cluster]
    summary: A key as stored on this node
    description: Does not contact other nodes or repair anything.
    responses: {200: {description: 'All versions on the disk, including tombstones.', json: $Local}}
  getNodes:
    tags: [Cluster]
    summary: Current activity of all members
    parameters:
      - name: history
        in: query
        description: Adds the requests of the last hour.
        schema: {enum: ['true', 'false']}
      - name: node_history
        in: query
        description: Adds the recent requests, CPU use, stalls and sync time of each member.
        schema: {enum: ['true', 'false']}
    responses:
      200:
        description: Rates and latencies over the last five seconds, from the members that respond within a second.
        json: $Nodes
  getReplicas:
    tags: [Cluster]
    summary: A key as stored on each member
    responses:
      200:
        description: The replicas in order, other members that store the key, and its lineage. Nothing is repaired.
        json: $Replicas
  drain:
    tags: [Members]
    summary: Moves clients off a member
    description: Its `/readyz` is 503 until it restarts, or until `undo`. It keeps its data and still serves requests.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $DrainWanted}
    responses:
      200: {description: 'With `plan`: what would happen.', json: $Drained}
      202: {description: The member has confirmed it., json: $Drained}
    errors: *refused
  upgrade:
    tags: [Members]
    summary: Holds or finishes an upgrade
    description: >-
      `hold` keeps rollback to the previous release possible. `finish` raises the cluster version, which prevents it.
      After a 503 the command may still take effect.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $UpgradeWanted}
    responses: {200: {description: 'The upgrade after the command. With `plan`: its current state.', json: $Upgrade}}
    errors: [ChangeRefused, MediaType]
  getBackups:
    tags: [Backups]
    summary: The backups in this node's `backup_target`
    responses: {200: {description: 'The last 100 backups, newest first.', json: $BackupList}}
  beginBackup:
    tags: [Backups]
    summary: Starts a backup to this node's `backup_target`
    description: An incomplete backup is resumed. `/v1/nodes` shows the progress.
    parameters: [$RondoBy]
    requestBody:
      required: true
      json:
        type: object
        additionalProperties: false
        properties:
          hold_transactions: {type: boolean, description: Whether a backup that is not consistent counts as a failure.}
    responses: {202: {description: The backup has begun., json: $BackupList}}
    errors: [BackupRefused, MediaType]
  getBackupDefinitions:
    tags: [Backups]
    summary: The definitions that a backup includes
    responses: {200: {description: Bucket properties and access tokens., json: $BackupDefinitions}}
  getLivez:
    tags: [Node]
    summary: 'Liveness probe: whether the process responds'
    responses:
      200: {description: The process responds., content: {text/plain; charset=utf-8: {schema: {type: string}}}}
  getReadyz:
    tags: [Node]
    summary: 'Readiness probe: whether the node accepts all requests'
    parameters:
      - name: verbose
        in: query
        description: Returns JSON, whether the node is ready or not.
        schema: {enum: ['', 'true', 'false']}
        allowEmptyValue: true
    responses:
      200:
        description: The node is ready.
        content: {text/plain; charset=utf-8: {schema: {type: string}}, application/json: {schema: $Readiness}}
      503:
        description: The node is starting, joining, draining or leaving.
        headers: {Retry-After: $RetryAfterSometimes}
        content: {application/json: {schema: $Readiness}, application/problem+json: {schema: $Problem}}
  getMetrics:
    tags: [Node]
    summary: Metrics
    responses:
      200:
        description: Metrics in the OpenMetrics text format. Their names begin with `rondo_` or `process_`.
        content:
          text/plain; version=0.0.4; charset=utf-8: {schema: {type: string}}
          application/openmetrics-text; version=1.0.0; charset=utf-8: {schema: {type: string}}
  getOpenapi:
    tags: [Node]
    summary: This document
    responses: {200: {description: The OpenAPI 3.1 document., json: {type: object, required: [openapi, info, paths]}}}
