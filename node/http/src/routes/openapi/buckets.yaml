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
    parameters: [$IgnoreSpace]
    requestBody: {required: true, json: $BucketChange}
    responses:
      200:
        description: >-
          The resulting properties. A majority of the voters have stored them, and they apply on every reachable node.
        headers: &dropped
          Rondo-Dropped-Indexes:
            description: The indexes that the change has dropped or redefined, separated by commas. Absent if there is none.
            schema: {type: string}
        json: $BucketProperties
    errors: [TooManyBuckets, ChangeRefused, MediaType, NotStored, TimedOut]
  deleteBucket:
    tags: [Buckets]
    summary: Sets a bucket's properties back to the defaults
    parameters: [$IgnoreSpace]
    responses:
      200: {description: The default properties. The data of the bucket stays., headers: *dropped, json: $BucketProperties}
    errors: [TooManyBuckets, ChangeRefused, NotStored, TimedOut]
  getConversion:
    tags: [Buckets]
    summary: How far the conversion of a bucket has come
    responses:
      200: {description: The kind of the bucket and its conversion., json: $ConversionStatus}
  convertBucket:
    tags: [Buckets]
    summary: Gives a bucket with data another kind, or a linearizable bucket another N
    description: >-
      The conversion runs in the background, and the bucket rejects requests with `bucket-converting` meanwhile. If a
      key cannot be converted, the bucket is reopened unchanged. Needs cluster version 11, and every member.
    parameters:
      - $Plan
      - $IgnoreSpace
      - name: after
        in: query
        description: With `plan`, checks the keys after this one.
        schema: {type: string, minLength: 1, maxLength: 1024}
    requestBody:
      required: true
      json:
        type: object
        additionalProperties: false
        properties:
          mode: {type: string, enum: [eventual, linearizable]}
          conflict: {type: string, enum: [siblings, lww, merge]}
          n: {type: integer, minimum: 1, maximum: 9}
        example: {conflict: merge}
    responses:
      200: {description: 'With `plan`: what would happen. Nothing has changed.', json: $ConversionPlan}
      202: {description: 'The conversion has begun, unless the bucket already is as requested.', json: $ConversionStatus}
    errors: [TooManyBuckets, ChangeRefused, MediaType, NotStored, TimedOut]
  cancelConversion:
    tags: [Buckets]
    summary: Reopens a bucket before its conversion has ended
    parameters:
      - name: accept_loss
        in: query
        description: Also cancels the step `filling`. The keys that are not written back yet are then lost.
        schema: {enum: ['true', 'false']}
    responses:
      200: {description: The bucket accepts requests., json: $ConversionStatus}
    errors: [ChangeRefused, NotStored, TimedOut]
  getIndexes:
    tags: [Buckets]
    summary: Lists the indexes of a bucket
    responses: {200: {description: 'The indexes, sorted by name.', json: $IndexList}}
  getIndex:
    tags: [Buckets]
    summary: Reads one index
    responses: {200: {description: The index., json: $Index}}
    errors: [NoSuchIndex]
  putIndex:
    tags: [Buckets]
    summary: Adds an index, and leaves the others as they are
    parameters:
      - name: replace
        in: query
        description: Replaces an index of this name that has another definition.
        schema: {enum: ['true', 'false']}
    requestBody: {required: true, json: $IndexDefinition}
    responses:
      200: {description: The bucket had an index of this name., headers: *dropped, json: $Index}
      201: {description: The new index. The nodes build it in the background., json: $Index}
    errors: [IndexExists, ChangeRefused, MediaType, NotStored, TimedOut]
  deleteIndex:
    tags: [Buckets]
    summary: Drops one index
    responses: {200: {description: The index that was dropped., json: $Index}}
    errors: [NoSuchIndex, TooManyBuckets, ChangeRefused, NotStored, TimedOut]
  setDefaults:
    tags: [Members]
    summary: Changes the N, R and W of all buckets that have none of their own
    description: Another N takes effect by a resize. Needs cluster version 9.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: true, json: $DefaultsWanted}
    responses: &defaults
      200: {description: 'With `plan`: what the change would do.', json: $DefaultsChange}
      202:
        description: The defaults have changed, and the buckets are being resized.
        headers: {Location: $Progress}
        json: $DefaultsChange
    errors: [ChangeRefused, MediaType, NotStored, TimedOut]
  spread:
    tags: [Members]
    summary: Keeps the buckets in every region, with local quorums
    description: >-
      Every region gets up to three places. The default N becomes the number of all places, and the default R and W
      become `local-quorum`. Needs cluster version 9.
    parameters: [$Plan, $IgnoreSpace, $RondoBy]
    requestBody: {required: false, json: $SpreadWanted}
    responses: *defaults
    errors: [ChangeRefused, MediaType, NotStored, TimedOut]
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
        description: The token. Only this response contains its secret. It is valid on every reachable node.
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
      201: {description: The token. It is valid on every reachable node., json: $AccessToken}
    errors: [TokenExists, MediaType, NotStored, TimedOut]

schemas:
  BucketProperties:
    type: object
    description: A linearizable bucket has only `n`, `mode`, `durability`, `ttl`, `keep_changes`, `lease_reads`, `limits`, `quota`, `indexes` and `strict`.
    required: [n, mode, durability, ttl]
    properties:
      n: &n
        type: integer
        minimum: 1
        maximum: 9
        description: The replication factor. If the cluster has fewer nodes, every node stores every key.
      r:
        description: R of a read that does not set it.
        oneOf: [{type: integer, minimum: 1, maximum: 9}, {enum: [one, quorum, all, local-quorum]}]
      w:
        description: W of a write that does not set it.
        oneOf: [{type: integer, minimum: 1, maximum: 9}, {enum: [one, quorum, all, local-quorum, each-quorum]}]
      quorum: {enum: [strict, sloppy]}
      mode: &mode
        description: '`linearizable`: the bucket behaves as if there were a single copy of each key.'
        enum: [eventual, linearizable]
      conflict: &conflict
        description: >-
          `siblings`: concurrent versions are kept and returned. `lww`: the last writer wins, and the other concurrent
          writes are lost. `merge`: the values are JSON that merges by itself; a bucket with keys needs a conversion.
        enum: [siblings, lww, merge]
      blind_put: &blind_put
        description: >-
          What a write without a context replaces. `overwrite`: everything that was acknowledged before. `sibling`:
          nothing.
        enum: [overwrite, sibling]
      conditions: &conditions
        description: >-
          Which replica evaluates the condition of a `local-quorum` write. `global` (omitted from responses): one for all clients.
          `regional`: one in each region, so clients in different regions can both succeed.
        enum: [global, regional]
      durability: &durability
        description: >-
          What an acknowledgement means. `fsync`: the write is on disk. `interval`: the write is in the log, and on disk
          soon.
        enum: [fsync, interval]
      ttl:
        description: The TTL of values that are written without one.
        type: [integer, 'null']
        minimum: 1
        maximum: 315360000
      max_siblings: &max_siblings
        type: integer
        minimum: 1
        maximum: 1000
        description: Maximum number of versions of a key.
      keep_changes:
        description: How long the change feed is kept so that a watch can resume without a gap, in seconds. Absent if there is no change feed.
        type: integer
        minimum: 1
        maximum: 315360000
      strict:
        type: boolean
        description: Whether a likely mistake gets a 400 instead of a `Rondo-Warning`. Absent, and false, if it was never set.
      lease_reads: &lease_reads
        type: boolean
        description: 'Only in linearizable buckets: whether the leader of a key serves reads from its local replica.'
      limits: &limits
        description: Limits on the traffic of the bucket. Each node counts for itself. Absent if there are none.
        type: [object, 'null']
        properties:
          requests_per_second: {type: [integer, 'null'], minimum: 1}
          bytes_per_second: {description: 'Bytes of values, written or read.', type: [integer, 'null'], minimum: 1}
          value_bytes: {description: Size of the largest value., type: [integer, 'null'], minimum: 1}
        additionalProperties: false
      quota:
        description: The size in bytes from which the bucket refuses writes that could grow it. Absent if there is no quota.
        type: integer
        minimum: 1
      indexes: &indexes
        description: The indexes by name. A change replaces all. Absent if there are none.
        type: [object, 'null']
        maxProperties: 8
        propertyNames: {pattern: '^[A-Za-z0-9._-]{1,255}$'}
        additionalProperties: $IndexDefinition
    additionalProperties: false
  IndexDefinition:
    description: A list of fields has none of the options. Options and `group` need cluster version 9.
    oneOf:
      - &fields
        description: One to three JSON Pointers. In a grouped bucket, the word `group` may stand before them.
        type: array
        minItems: 1
        maxItems: 4
        uniqueItems: true
        items: {type: string, pattern: '^(group|(/([^~/]|~[01])*)*)$'}
      - type: object
        required: [fields]
        additionalProperties: false
        properties:
          fields: *fields
          keep_missing: {type: boolean, default: true, description: A key that is missing a later field stays in the index.}
          ignore_case: {type: boolean, default: false, description: Texts are compared without regard to case.}
          through_arrays: {type: boolean, default: true, description: A pointer leads through all items of an array.}
    example: {fields: [/status, /due]}
  BucketChange:
    type: object
    properties:
      n:
        description: The replication factor. With `null`, it follows the cluster's default.
        type: [integer, 'null']
        minimum: 1
        maximum: 9
      r:
        description: R of a read that does not set it. With `null`, R and W follow the cluster's defaults.
        oneOf:
          - &count {type: integer, minimum: 1, maximum: 9}
          - &r_words {enum: [one, quorum, all, local-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
          - {type: 'null'}
      w:
        description: W of a write that does not set it. With `null`, R and W follow the cluster's defaults.
        oneOf:
          - *count
          - &w_words {enum: [one, quorum, all, local-quorum, each-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
          - {type: 'null'}
      quorum: {enum: [strict, sloppy]}
      mode: *mode
      conflict: *conflict
      blind_put: *blind_put
      conditions: *conditions
      durability: *durability
      ttl:
        description: The TTL of values that are written without one.
        oneOf:
          - {type: integer, minimum: 1, maximum: 315360000}
          - {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$'}
          - {type: 'null'}
      max_siblings: *max_siblings
      keep_changes:
        description: How long the change feed is kept so that a watch can resume without a gap.
        oneOf:
          - {type: integer, minimum: 1, maximum: 315360000}
          - {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$'}
          - {type: 'null'}
      lease_reads: *lease_reads
      limits: *limits
      quota:
        description: Bytes, or a size such as `10GB`. Needs cluster version 10.
        oneOf:
          - {type: integer, minimum: 1}
          - {type: string, pattern: '^[1-9][0-9]{0,5}(B|kB|[KMGT]iB|[MGT]B)?$'}
          - {type: 'null'}
      indexes: *indexes
      strict:
        type: [boolean, 'null']
        description: Whether likely mistakes are refused. With `null`, the bucket follows the default.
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
  DefaultsWanted:
    type: object
    description: The defaults to change.
    properties:
      n: *n
      r: {description: The default R., oneOf: [*count, *r_words]}
      w: {description: The default W., oneOf: [*count, *w_words]}
      strict: {description: Whether buckets refuse likely mistakes. Needs cluster version 10., type: [boolean, 'null']}
      compatibility:
        description: The release whose results the cluster gives for missing keys and for POSTs to a bucket. Needs cluster version 11.
        type: string
        enum: ['0.4.0', '0.5.0']
    additionalProperties: false
    example: {n: 3, r: quorum, w: quorum}
  SpreadWanted: {type: object, description: It has no fields., additionalProperties: false, example: {}}
