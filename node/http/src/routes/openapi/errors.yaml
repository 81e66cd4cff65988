# The error responses, by the problems that each can have, and the members that only some problems have.

errors:
  BadRequest:
    problems: [bad-request, bad-parameter, bad-context, bad-json]
    description: >-
      The request is malformed, or part of it is unknown, misspelt, repeated, contradictory, out of range, or only
      available in a later release.
    example:
      type: urn:rondo:problem:bad-parameter
      title: A header, parameter or field is invalid
      status: 400
      detail: 'w: "9" is not allowed; allowed: 1 to 3, one, quorum, all, local-quorum, each-quorum, strong'
      request_id: 5bd1a3f20c1de7aa
      parameter: w
      value: '9'
      allowed: 1 to 3, one, quorum, all, local-quorum, each-quorum, strong
      retryable: false
  Siblings:
    problems: [siblings, not-json, context-too-old]
    description: The key has multiple versions. A write with the context of this response resolves them.
    headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Siblings: $Siblings, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum}
    required: [context, siblings]
  NotANumber:
    problems: [not-a-number, not-json, out-of-bounds]
    description: The value is not an integer, or the sum would be out of range, below `min` or above `max`.
  TooManySiblings:
    problems: [too-many-siblings, context-too-old]
    description: >-
      The key would have more versions than the bucket's `max_siblings`, or they would be too large. A write with the context of this response
      resolves them. With `context-too-old`, a document has changed too much for the context of the write, which is returned: read
      the document again.
    headers: {Rondo-Context: $Context}
    required: [context]
  NoSuchFile: {problems: [no-such-route], description: The console has no such file.}
  NoSuchMember: {problems: [no-such-member], description: No member has this name or id.}
  BackupRefused:
    problems: [backup-refused]
    description: The node has no `backup_target`, or is already writing a backup.
  ChangeRefused:
    problems: [change-refused]
    description: The cluster change was rejected. `detail` gives the reason.
  Unauthorized:
    problems: [unauthorized]
    description: The request needs a valid access token.
    headers:
      WWW-Authenticate:
        description: 'The schemes: `Bearer`, and `Basic` with the token as password.'
        required: true
        schema: {type: string}
  Forbidden:
    problems: [forbidden, unknown-host, over-quota]
    description: >-
      The access token does not allow the request. `scope` says what is missing. With `over-quota`, the write could grow a bucket
      that has reached its quota.
  TokenExists:
    problems: [token-exists, too-many-buckets]
    description: An access token with this name already exists, or there are too many buckets and tokens.
  IndexExists:
    problems: [index-exists, too-many-buckets]
    description: An index with this name has a different definition, or too many buckets have properties.
  NoSuchIndex: {problems: [no-such-index], description: The bucket has no index with this name.}
  NoSuchToken: {problems: [no-such-token], description: There is no access token with this name.}
  TooManyBuckets: {problems: [too-many-buckets, bucket-holds-data], description: Too many buckets have properties.}
  NotFound:
    problems: [no-such-key, no-such-version, no-such-field, deleted]
    description: >-
      There is no value under this key. A write with the context of this response replaces no value. A problem of the
      type `deleted` comes with `Rondo-Deleted`. With `no-such-field` there is a value, and the response has its
      `ETag` and its context.
    headers: {Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Deleted: $DeletedSometimes,
      Rondo-Context: $ContextSometimes, ETag: $ETagSometimes}
  ConditionFailed:
    problems: [condition-failed]
    description: >-
      The condition was not met, and nothing was written. The response has the current `etag` and `context`.
    headers: {ETag: $ETagSometimes, Rondo-Context: $Context, Idempotency-Final: $Final}
    required: [etag, context]
  NoSuchRange:
    problems: [no-such-range]
    description: The value ends before the range.
    headers: {Content-Range: {required: true, schema: {type: string}, description: The size of the value.}}
  NameReused:
    problems: [idempotency-key-reused]
    description: An earlier write to the key used the same `Idempotency-Key` with a different value; nothing was written.
  Locked:
    problems: [locked]
    description: >-
      Another client holds the lock, or this client's lock was removed. If `outcome` is `unknown`, the lock was lost
      during the write, and the state may have been stored. Otherwise nothing was written.
  BodyStalled:
    problems: [body-stalled]
    description: The upload paused for longer than `limits.body_stall_ms`, or was too slow overall.
  TooLarge: {problems: [too-large, document-too-large], description: A body or a document exceeds its limits.}
  TooLong:
    problems: [key-too-long]
    description: The key is longer than 1,024 bytes, or the request line is longer than `limits.head_bytes`.
  MediaType: {problems: [media-type], description: The route does not support the media type of the body.}
  Busy:
    problems: [busy, rate-limited]
    description: The node is too busy, or the bucket or the access token has reached its rate limit. The request was not started.
  HeadTooLarge:
    problems: [head-too-large, too-much-metadata]
    description: >-
      The request has more than 100 header fields, a head above 16 KiB, more than 32 `Rondo-Meta-…` headers, or more
      than 4 KiB in them.
  UnavailableRead:
    problems: [quorum-unavailable, context-not-reached, not-ready, bucket-lost, bucket-converting]
    description: >-
      Not enough replicas are reachable, or no reachable replica has the write in the context, or this node is
      not ready.
  UnavailableListing:
    problems: [quorum-unavailable, index-building, not-ready, bucket-lost, bucket-converting]
    description: Not enough replicas are reachable or have finished building the index, or this node is not ready.
  UnavailableWatch:
    problems: [not-ready, bucket-lost, bucket-converting]
    description: This node is not ready, the bucket is being converted, or it has lost keys and needs operator action.
  UnavailableWrite:
    problems: [quorum-unavailable, not-ready, context-not-reached, outcome-forgotten, bucket-lost, bucket-converting]
    description: >-
      Not enough replicas are reachable, or this node is not ready. `outcome` says whether the write may
      have been applied.
    example:
      type: urn:rondo:problem:quorum-unavailable
      title: Not enough replicas are reachable
      status: 503
      detail: '1 of 2 required replicas responded: the others cannot be reached'
      request_id: 5bd1a3f20c1de7aa
      required: 2
      acked: 1
      n: 3
      retryable: true
      outcome: unknown
  NotStored:
    problems: [not-ready, not-stored, quorum-unavailable]
    description: Too few nodes respond, the change could not be stored, or this node is not ready.
  NotReady: {problems: [not-ready], description: 'The node is starting, joining, draining or leaving.'}
  TimedOut:
    problems: [timed-out]
    description: The request timed out. For a write, `outcome` says whether it may have been applied.
  LowDisk:
    problems: [low-disk]
    description: A replica's disk is nearly full, and the write needs that replica. Reads still work.
  PatchRefused:
    problems: [siblings, not-json, context-too-old, patch-failed, out-of-bounds]
    description: >-
      The key has multiple versions, or the patch cannot be applied. With `patch-failed`, a `test` of a JSON Patch
      failed, or one of its paths does not exist or is not a number. With `out-of-bounds`, the sum of a `rondo-add` would be
      below its `min` or above its `max`. Nothing was written.
    headers: {ETag: $ETagSometimes, Rondo-Context: $ContextSometimes, Rondo-Siblings: $Siblings,
      Rondo-Acks: {schema: {type: string}}, Rondo-Quorum: {schema: {enum: [strict, sloppy]}}}

schemas:
  Problem:
    properties:
      scope: {type: string, description: The scope that the access token is missing.}
      progress: {type: integer, minimum: 0, maximum: 99, description: The percentage of the index that is built.}
      errors:
        description: Every invalid field of the bucket properties.
        type: array
        minItems: 1
        items:
          type: object
          required: [field, value, allowed]
          properties: {field: {type: string}, value: {type: string}, allowed: {type: string}}
          additionalProperties: false
      etag:
        description: The current ETag, if a condition was not met; `null` if the key has no value.
        oneOf: [$ETag, {type: 'null'}]
      context: $Context
      siblings: {type: array, minItems: 2, items: $Sibling}
      ID:
        type: string
        description: >-
          The ID of the lock that another client holds on a Terraform state. The following members are also returned as
          that client sent them.
      Operation: {type: string}
      Info: {type: string}
      Who: {type: string}
      Version: {type: string}
      Created: {type: string}
      Path: {type: string}
