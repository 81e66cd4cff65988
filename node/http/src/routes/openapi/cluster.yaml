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
        description: What was done since the node started, and the sync status with each node that shares keys with it.
        json: $Repair
  beginRepair:
    tags: [Cluster]
    summary: Compares this node's data with all its peers now
    description: Nodes also compare their data on their own every few seconds, so this request is never necessary.
    requestBody: {required: false, json: $RepairWanted}
    responses: {202: {description: The names of the nodes that this one is compared with., json: $RepairBegun}}
    errors: [MediaType, TimedOut]
  getLastBackup:
    tags: [Backups]
    summary: The last complete backup
    responses: {200: {description: The last complete backup that any member knows of., json: $LastBackup}}
  noteBackup:
    tags: [Backups]
    summary: Notes a complete backup on all members
    description: '`rondo backup` sends this request. A backup that began before the last one is not noted.'
    parameters: [$RondoBy]
    requestBody: {required: true, json: $FinishedBackup}
    responses: {200: {description: The last complete backup., json: $LastBackup}}
    errors: [MediaType, TimedOut]
  reportBackupFinding:
    tags: [Backups]
    summary: Lets the status show what `rondo backup` or `rondo restore` has found
    description: The node keeps the finding until the next backup is noted, or until it restarts.
    parameters: [$RondoBy]
    requestBody: {required: true, json: $BackupFinding}
    responses: {200: {description: The finding., json: $BackupFinding}}
    errors: [MediaType, TimedOut]
  askForSnapshot:
    tags: [Backups]
    summary: Takes, renews or releases a snapshot of the linearizable buckets, for `rondo backup`
    description: Body and response have a binary format that may change with each release.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: The snapshot, or the reason why there is none.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  surveyPartitions:
    tags: [Backups]
    summary: Lets owners catch up in a range of partitions, for `rondo backup`
    description: Body and response have a binary format that may change with each release.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: An owner of each partition, and the digest of its rows.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  askForTransactionMarks:
    tags: [Backups]
    summary: Tells whether a transaction has run, for `rondo backup`
    description: Body and response have a binary format that may change with each release.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: A mark of each member, which changes with each transaction that it stores.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, TimedOut]
  copyPartition:
    tags: [Backups]
    summary: The next rows of a partition, for `rondo backup`
    description: Body and response have a binary format that may change with each release.
    requestBody: {required: true, content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}}
    responses:
      200:
        description: A page of rows.
        content: {application/vnd.rondo.backup: {schema: {type: string, format: binary}}}
    errors: [MediaType, UnavailableRead, TimedOut]
  getTransfers:
    tags: [Members]
    summary: Partitions that move between members
    responses: {200: {description: What every member copies and removes at the moment., json: $Transfers}}
  getEvents:
    tags: [Members]
    summary: History of the members
    parameters:
      - name: limit
        in: query
        description: 'Maximum number of events. Default: 100.'
        schema: {type: integer, minimum: 1, maximum: 1000}
      - {name: before, in: query, description: The `next` of the page before., schema: {type: integer, minimum: 0}}
    responses: {200: {description: 'A page of events, newest first. Every node keeps the last 10,000.', json: $Events}}
  readLog:
    tags: [Node]
    summary: The last lines of this node's log
    responses: {200: {description: 'The level, and up to 1,000 lines, the oldest first.', json: $Log}}
    errors: [NotReady]
    head: {operationId: headLog}
  setLogLevel:
    tags: [Node]
    summary: Lets this node log more or less until it restarts
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $LogLevel}
    responses:
      200: {description: 'The level that is in force now. With `plan`, the level is only checked.', json: $LogLevel}
    errors: [MediaType, NotReady]
  leave:
    tags: [Members]
    summary: Lets a member hand over its data and leave
    description: >-
      Without `node`, it is the node that receives the request. Its process ends with 0 once others have its data.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: false, json: $LeaveWanted}
    responses: &changed
      200: {description: 'With `plan`: what would move, together with what moves already.', json: $PlannedChange}
      202:
        description: The change was accepted, and begins within 10 s.
        headers: {Location: $Progress}
        json: $AcceptedChange
    errors: &refused [NoSuchMember, ChangeRefused, MediaType]
  stay:
    tags: [Members]
    summary: Lets a member that is leaving stay
    description: It gets its share back.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $StayWanted}
    responses: *changed
    errors: *refused
  remove:
    tags: [Members]
    summary: Gives up a member that is down, with its data
    description: The other members copy its partitions from each other.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $RemoveWanted}
    responses: *changed
    errors: *refused
  replace:
    tags: [Members]
    summary: Gives up a member that is down, because another one has joined for it
    description: The new member must have joined. A node with an empty data directory joins by itself.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $ReplaceWanted}
    responses: *changed
    errors: *refused
  planJoin:
    tags: [Members]
    summary: Says what a new node would move
    description: Needs `plan=true`. A node with an empty data directory joins by itself.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $JoinPlanned}
    responses: {200: {description: 'What would move, together with what moves already.', json: $PlannedChange}}
    errors: *refused
  setWeight:
    tags: [Members]
    summary: Changes a member's share of the data
    description: The share is in proportion to the weight.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $WeightWanted}
    responses: *changed
    errors: *refused
  setZone:
    tags: [Members]
    summary: Moves a member to another zone
    description: The owners of a key are in different zones if possible.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $ZoneWanted}
    responses: *changed
    errors: *refused
  setRegions:
    tags: [Members]
    summary: Gives the regions their places among the owners of every key
    description: >-
      A bucket has the first N places. Members that have no region yet get the only one that is named, or that with
      the name of their zone.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $RegionsWanted}
    responses: *changed
    errors: *refused
  recover:
    tags: [Members]
    summary: Continues without members that are lost for good
    description: >-
      Meant for a cluster that has lost most of its voters, or most owners of a partition; otherwise, remove or replace
      the dead member. Writes that only the lost members acknowledged are gone. All other members must agree.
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
    summary: Lets a linearizable bucket go on without the keys that a recovery has given up
    description: >-
      Until then, the bucket refuses requests with `bucket-lost`. Afterwards its counters can go back, and its lost
      locks are free.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $AcceptLossWanted}
    responses:
      200: {description: 'The bucket takes requests. With `plan`, nothing has changed.', json: $AcceptedLoss}
    errors: [MediaType, NotStored, TimedOut]
  getHints:
    tags: [Cluster]
    summary: Hints that this node keeps for other nodes
    responses:
      200:
        description: Number and size of the hints, in total and for each node that they are kept for.
        json: $Hints
  getPartitions:
    tags: [Cluster]
    summary: The owners of every partition
    responses:
      200:
        description: The owners by their place in `members`, and the later owners of partitions that move.
        json: $Ring
  getConsole:
    tags: [Node]
    summary: The console, for a browser
    responses: {200: {description: A page., content: {text/html; charset=utf-8: {schema: {type: string}}}}}
    errors: [Busy]
  getConsoleFile:
    tags: [Node]
    summary: A file of the console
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
    summary: Partition and owners of a key
    parameters:
      - {name: bucket, in: query, required: true, description: The bucket., schema: $BucketName, example: fruit}
      - {name: key, in: query, required: true, description: The key., schema: $Key, example: apple}
    responses:
      200:
        description: The token and the partition of the key, its owners in order, and its fallbacks.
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
    summary: What this node's disk holds of a key
    description: Does not ask other nodes and repairs nothing.
    responses: {200: {description: 'All versions on the disk, including tombstones.', json: $Local}}
  getNodes:
    tags: [Cluster]
    summary: What all members do at the moment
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
        description: Rates and latencies of the last five seconds, of the members that answer within a second.
        json: $Nodes
  getReplicas:
    tags: [Cluster]
    summary: What the disk of each member holds of a key
    responses:
      200:
        description: The owners in their order, then other members that hold something. Nothing is repaired.
        json: $Replicas
  drain:
    tags: [Members]
    summary: Lets a member send its clients elsewhere
    description: Its `/readyz` is 503 until it restarts, or until `undo`. It keeps its data and goes on serving.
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
      `hold` keeps the way back to the previous release open. `finish` raises the cluster version, which closes it.
      After a 503 the command may still take effect.
    parameters: [$Plan, $RondoBy]
    requestBody: {required: true, json: $UpgradeWanted}
    responses: {200: {description: 'The upgrade after the command. With `plan`: as it is.', json: $Upgrade}}
    errors: [ChangeRefused, MediaType]
  getBackups:
    tags: [Backups]
    summary: The backups in this node's `backup_target`
    responses: {200: {description: 'The last 100 backups, the newest one first.', json: $BackupList}}
  beginBackup:
    tags: [Backups]
    summary: Begins a backup to the `backup_target` of this node
    description: An incomplete backup is continued. `/v1/nodes` has the progress.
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
    summary: What a backup has beside the rows
    responses: {200: {description: Bucket properties and access tokens., json: $BackupDefinitions}}
  getLivez:
    tags: [Node]
    summary: 'Liveness probe: whether the process answers'
    responses:
      200: {description: The process answers., content: {text/plain; charset=utf-8: {schema: {type: string}}}}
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
