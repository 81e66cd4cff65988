# Buckets and access tokens. Properties and limits are read field by field, so they have no types to derive schemas from.

operations:
  getBuckets:
    tags: [Buckets]
    summary: Lists the buckets that hold data or whose properties were set
    responses: {200: {description: 'The buckets, sorted by name.', json: $BucketList}}
  getBucket:
    tags: [Buckets]
    summary: Reads the properties of a bucket
    responses: {200: {description: 'The properties, or the defaults if they were never set.', json: $BucketProperties}}
  putBucket:
    tags: [Buckets]
    summary: Changes properties of a bucket
    description: If a field is invalid, no property is changed. The 400 lists every invalid field in `errors`.
    requestBody: {required: true, json: $BucketChange}
    responses:
      200:
        description: >-
          The resulting properties. A majority of the voters has them, and they apply on every node that answers.
        json: $BucketProperties
    errors: [TooManyBuckets, MediaType, NotStored, TimedOut]
  deleteBucket:
    tags: [Buckets]
    summary: Sets a bucket's properties back to the defaults
    responses: {200: {description: The default properties. The data of the bucket stays., json: $BucketProperties}}
    errors: [TooManyBuckets, NotStored, TimedOut]
  listTokens:
    tags: [Access]
    summary: All access tokens, without their texts
    responses: {200: {description: 'The tokens, by name.', json: $AccessTokens}}
    head: {operationId: headTokens}
  createToken:
    tags: [Access]
    summary: Creates an access token
    requestBody: {required: true, json: $WantedToken}
    responses:
      200: {description: The token has this text and these rights already., json: $NewAccessToken}
      201:
        description: The token. Only this response has its text. It is valid on every node that answers.
        json: $NewAccessToken
    errors: [TokenExists, MediaType, NotStored, TimedOut]
  revokeToken:
    tags: [Access]
    summary: Revokes an access token
    responses:
      204:
        description: No node accepts the token any more, after a second at most, unless it is cut off.
        headers: {Rondo-Unreached: $Unreached}
    errors: [NoSuchToken, TooManyBuckets, NotStored, TimedOut]
  restoreToken:
    tags: [Access]
    summary: Brings back an access token of a backup
    requestBody: {required: true, json: $SavedToken}
    responses:
      200: {description: The token has this text and these rights already., json: $AccessToken}
      201: {description: The token. It is valid on every node that answers., json: $AccessToken}
    errors: [TokenExists, MediaType, NotStored, TimedOut]

schemas:
  BucketProperties:
    type: object
    description: A linearizable bucket has only `n`, `mode`, `durability`, `ttl`, `keep_changes`, `lease_reads` and `limits`.
    required: [n, mode, durability, ttl]
    properties:
      n: &n
        type: integer
        minimum: 1
        maximum: 7
        description: Number of owners of each key. If the cluster has fewer nodes, all of them are owners.
      r:
        description: R of a read that does not set it.
        oneOf: [{type: integer, minimum: 1, maximum: 7}, {enum: [one, quorum, all, local-quorum]}]
      w:
        description: W of a write that does not set it.
        oneOf: [{type: integer, minimum: 1, maximum: 7}, {enum: [one, quorum, all, local-quorum, each-quorum]}]
      quorum: {enum: [strict, sloppy]}
      mode: &mode
        description: '`linearizable`: the bucket behaves as if there were a single copy of each key.'
        enum: [eventual, linearizable]
      conflict: &conflict
        description: >-
          `siblings`: concurrent versions are kept and returned. `lww`: the last writer wins, and the other concurrent
          writes are lost. `merge`: the values are JSON that merges by itself; changes only while the bucket is empty.
        enum: [siblings, lww, merge]
      blind_put: &blind_put
        description: >-
          What a write without a context replaces. `overwrite`: everything that was acknowledged before. `sibling`:
          nothing.
        enum: [overwrite, sibling]
      conditions: &conditions
        description: >-
          Who judges the condition of a write with `local-quorum`. `global`, which is not shown: one owner for all clients.
          `regional`: one in each region, so clients of different regions can both succeed.
        enum: [global, regional]
      durability: &durability
        description: >-
          What an acknowledgement means. `fsync`: the write is on disk. `interval`: the write is in the log, and on disk
          soon.
        enum: [fsync, interval]
      ttl:
        description: Lifetime of values whose write does not set one.
        type: [integer, 'null']
        minimum: 1
        maximum: 315360000
      max_siblings: &max_siblings
        type: integer
        minimum: 1
        maximum: 1000
        description: Maximum number of versions of a key.
      keep_changes:
        description: How long a watch can go on without a gap, in seconds. Absent if the changes are not kept.
        type: integer
        minimum: 1
        maximum: 315360000
      lease_reads: &lease_reads
        type: boolean
        description: 'Only in linearizable buckets: whether the leader of a key answers reads from its own copy.'
      limits: &limits
        description: Limits on the traffic of the bucket. Each node counts for itself. Absent if there are none.
        type: [object, 'null']
        properties:
          requests_per_second: {type: [integer, 'null'], minimum: 1}
          bytes_per_second: {description: 'Bytes of values, written or read.', type: [integer, 'null'], minimum: 1}
          value_bytes: {description: Size of the largest value., type: [integer, 'null'], minimum: 1}
        additionalProperties: false
      indexes: &indexes
        description: The indexes by name, each with one to three JSON Pointers. A change replaces all. Absent if there are none.
        type: [object, 'null']
        maxProperties: 8
        propertyNames: {pattern: '^[A-Za-z0-9._-]{1,255}$'}
        additionalProperties:
          {type: array, minItems: 1, maxItems: 3, uniqueItems: true, items: {type: string, pattern: '^(/([^~/]|~[01])*)*$'}}
    additionalProperties: false
  BucketChange:
    type: object
    properties:
      n: *n
      r:
        description: R of a read that does not set it.
        oneOf:
          - {type: integer, minimum: 1, maximum: 7}
          - {enum: [one, quorum, all, local-quorum, '1', '2', '3', '4', '5', '6', '7']}
      w:
        description: W of a write that does not set it.
        oneOf:
          - {type: integer, minimum: 1, maximum: 7}
          - {enum: [one, quorum, all, local-quorum, each-quorum, '1', '2', '3', '4', '5', '6', '7']}
      quorum: {enum: [strict, sloppy]}
      mode: *mode
      conflict: *conflict
      blind_put: *blind_put
      conditions: *conditions
      durability: *durability
      ttl:
        description: Lifetime of values whose write does not set one.
        oneOf:
          - {type: integer, minimum: 1, maximum: 315360000}
          - {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$'}
          - {type: 'null'}
      max_siblings: *max_siblings
      keep_changes:
        description: How long a watch can go on without a gap.
        oneOf:
          - {type: integer, minimum: 1, maximum: 315360000}
          - {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$'}
          - {type: 'null'}
      lease_reads: *lease_reads
      limits: *limits
      indexes: *indexes
    additionalProperties: false
    description: >-
      Any of these fields. The properties that are left out keep their values. R and W must not be above the resulting
      N.
    example: {w: all, max_siblings: 10}
  WantedToken:
    properties:
      expires:
        description: 'Time until the token expires: seconds, or a duration such as `90d`. `null`: never.'
        oneOf:
          - {type: integer, minimum: 1, maximum: 315360000}
          - {type: string, pattern: '^0*[1-9][0-9]{0,3}[smhd]?$'}
          - {type: 'null'}
      limits:
        type: [object, 'null']
        properties:
          requests_per_second: {type: [integer, 'null'], minimum: 1}
          bytes_per_second: {type: [integer, 'null'], minimum: 1}
          value_bytes: {type: [integer, 'null'], minimum: 1}
        additionalProperties: false
