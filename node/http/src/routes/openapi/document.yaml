# The head of the document, and what operations share.

openapi: '3.1.0'

info:
  title: Rondo
  summary: A Dynamo-style replicated key-value store.
  description: >-
    Any node accepts any request. The limits here are the defaults; `rondo config show` shows a node's actual limits. Every
    response has an `X-Request-Id`. Every error is `application/problem+json` (RFC 9457). An unknown path is a 404
    (`no-such-route`). A method that a path does not support is a 405 (`method-not-allowed`) with `Allow`. An unknown
    parameter or `Rondo-…` header is a 400 and never ignored. The schemas have the plain spelling of words, numbers and
    durations; a node also reads others, such as `ALL` or `1h30m`. Any request can get a 403 (`unknown-host`), a 500
    (`internal`), or a 421 (`other-cluster`) if its header `Rondo-Cluster` has the id of another cluster.
    It gets a 400 if its header `Rondo-Min-Version` is above the cluster version.
    With `Rondo-Restoring: true` and the scope `admin`, it can use a bucket that refuses others with `bucket-lost`.
    A read of a key then also has the header `Rondo-Written`, and a condition also holds against writes that have none.
    A write obeys or refuses `If-Unmodified-Since`, `Content-Range` and the digests of its body.
  license: {name: Apache License 2.0, identifier: Apache-2.0}

servers:
  - {url: '.'}

tags:
  - {name: Objects, description: 'Storing, reading and deleting values.'}
  - {name: Many keys, description: Listings and batches.}
  - {name: Watching, description: Writes as they happen.}
  - {name: Buckets, description: 'Properties of buckets: the defaults for requests on their keys.'}
  - {name: Access, description: 'Access tokens: who may do what.'}
  - {name: Terraform, description: States of Terraform and OpenTofu.}
  - {name: Cluster, description: 'Members, partitions, and where keys are stored.'}
  - {name: Members, description: 'Changes of the members, their progress and their history.'}
  - {name: Backups, description: 'What `rondo backup` needs, and the last complete backup.'}
  - {name: Node, description: 'Probes, metrics, documentation.'}

security:
  - {}
  - {bearer: []}
  - {basic: []}

paths:
  /v1/terraform/{bucket}/{name}:
    description: >-
      A state of Terraform or OpenTofu, for their `http` backend (docs/guides/terraform.md). The methods LOCK and UNLOCK, which
      OpenAPI cannot describe, take and release the lock of the state. Their body is the lock info of the client, a JSON
      object with an `ID`. Their responses are those of POST. The lock is stored under `{name}.tflock`. At this path,
      POST is the same as LOCK, and DELETE the same as UNLOCK.
    parameters:
      - name: name
        in: path
        required: true
        description: 'The name of the state, percent-encoded: 1 to 1,017 bytes of UTF-8. A `/` may be left unencoded.'
        schema: {type: string, minLength: 1, maxLength: 1017}
        example: network
  /v1/buckets/{bucket}/indexes/{name}:
    parameters: [{name: name, in: path, required: true, schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,255}$'}}]
  /v1/tokens/{name}:
    parameters: [{name: name, in: path, required: true, schema: {type: string, pattern: '^[A-Za-z0-9._-]{1,64}$'}}]
  /v1/admin/backup/{partition}:
    parameters:
      - name: partition
        in: path
        required: true
        schema: {type: integer, minimum: 0, maximum: 65535}
        description: The number of a partition.
  /ui/{file}: {parameters: [{name: file, in: path, required: true, schema: {type: string}, example: app.js}]}
  /v1/staleness: {parameters: [{name: n, in: query, schema: {type: integer, minimum: 1, maximum: 9}}]}

securitySchemes:
  bearer: {type: http, scheme: bearer, description: An access token.}
  basic: {type: http, scheme: basic, description: 'Any name, and the access token as password.'}

parameters:
  Bucket:
    name: bucket
    in: path
    required: true
    description: The bucket. It does not have to be created.
    schema: $BucketName
    example: fruit
  Key:
    name: key
    in: path
    required: true
    description: >-
      The key, percent-encoded: 1 to 1,024 bytes of UTF-8. A `/` may be left unencoded. The rest of the path is the key,
      and paths are not resolved.
    schema: $Key
    example: apple
  LockId:
    name: ID
    in: query
    description: The `ID` of the client's lock. Without it, there must be no lock.
    schema: {type: string, minLength: 1}
  R:
    name: r
    in: query
    description: >-
      Number of votes that a read waits for: 1 to N of the bucket, or a word. Must not contradict `Rondo-R`.
      `strong` is at least a majority, and enough for R + W > N. A linearizable bucket accepts what a majority satisfies.
    schema: {enum: [one, quorum, all, local-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
    example: quorum
  W:
    name: w
    in: query
    description: >-
      Number of durable acknowledgements that a write waits for: 1 to N of the bucket, or a word. Must not contradict
      `Rondo-W`. `strong` and linearizable buckets are as for `r`.
    schema: {enum: [one, quorum, all, local-quorum, each-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
    example: quorum
  Quorum:
    name: quorum
    in: query
    description: >-
      Which nodes count. `strict`: only the key's replicas. `sloppy`: also fallbacks, in place of replicas that cannot be
      reached. Default: the bucket's `quorum`.
    schema: {enum: [strict, sloppy]}
  Timeout:
    name: timeout
    in: query
    description: >-
      The request timeout, excluding the upload: `250ms`, `2s`, `1m`; at most `limits.timeout_max_ms` (60 s).
    schema: {type: string, pattern: '^0*([1-9][0-9]{0,3}|[1-5][0-9]{4}|60000)ms$|^0*([1-9]|[1-5][0-9]|60)s$|^0*1m$'}
    example: 2s
  Plan:
    name: plan
    in: query
    description: Changes nothing, and returns what would happen.
    schema: {enum: ['', 'true', 'false']}
    allowEmptyValue: true
  IgnoreSpace:
    name: ignore_space
    in: query
    description: Starts even if the data does not fit on the disks. A move then stalls until there is space. A conversion stalls or is undone.
    schema: {enum: ['', 'true', 'false']}
    allowEmptyValue: true
  RondoBy:
    name: Rondo-By
    in: header
    description: "Who requests the change, for the event history. Default: the client's IP address."
    schema: {type: string, maxLength: 100}
    example: ada
  RondoR:
    name: Rondo-R
    in: header
    description: Same as `r`. Empty counts as absent.
    schema: {enum: ['', one, quorum, all, local-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
  RondoW:
    name: Rondo-W
    in: header
    description: Same as `w`. Empty counts as absent.
    schema: {enum: ['', one, quorum, all, local-quorum, each-quorum, strong, '1', '2', '3', '4', '5', '6', '7', '8', '9']}
  RondoQuorum:
    name: Rondo-Quorum
    in: header
    description: Same as `quorum`. Empty counts as absent.
    schema: {enum: ['', strict, sloppy]}
  RondoTimeout:
    name: Rondo-Timeout
    in: header
    description: Same as `timeout`. Empty counts as absent.
    schema: {type: string, pattern: '^$|^0*([1-9][0-9]{0,3}|[1-5][0-9]{4}|60000)ms$|^0*([1-9]|[1-5][0-9]|60)s$|^0*1m$'}
  RondoContext:
    name: Rondo-Context
    in: header
    description: >-
      The context of an earlier response for the same key. A write replaces the versions that the context covers. A read
      returns nothing older than the context, or a 503. A context that is forged, incomplete or of another key is a 400.
    schema: {type: string, pattern: '^[A-Za-z0-9_-]*$', maxLength: 4096}
  Range:
    name: Range
    in: header
    description: One range of bytes. With several ranges or an invalid one, the response has the whole value.
    schema: {type: string, examples: [bytes=0-99]}
  IfRange:
    name: If-Range
    in: header
    description: '`Range` applies only if this is the current ETag.'
    schema: {type: string}
  IdempotencyKey:
    name: Idempotency-Key
    in: header
    description: >-
      A name that the client gives to this write. A retry with the same name is not applied again. An empty value
      counts as absent.
    schema: {type: string, pattern: '^[!-~]{0,128}$'}
  IdempotencyAge:
    name: Idempotency-Age
    in: header
    description: >-
      Marks a retry of a write with an `Idempotency-Key`: the milliseconds since its first attempt began. If the
      record of that attempt may have been discarded, the write is rejected. An empty value counts as absent.
    schema: {type: string, pattern: '^[0-9]{0,18}$'}
  IdempotencySeries:
    name: Idempotency-Series
    in: header
    description: >-
      `NAME:NUMBER`, for a write with an `Idempotency-Key`. Says that the writes with this random name and lower numbers were
      sent once and are over, so that their keys can forget them. Empty counts as absent.
    schema: {type: string, pattern: '^([!-~]{1,100}:[1-9][0-9]{0,9})?$'}
  IfNoneMatchRead:
    name: If-None-Match
    in: header
    description: The response is a 304 if one of these is the current ETag. Empty counts as absent.
    schema:
      type: string
      pattern: '^[ ,]*(([*]|(W/)?"([!#-)+-~][!#-~]*|[*][!#-~]+)?")( *,[ ,]*| *$))*$'
  IfNoneMatchWrite:
    name: If-None-Match
    in: header
    description: 'Only creates the key: the response is a 412 if it has a value. Not together with `If-Match`.'
    schema: {enum: ['*']}
  IfMatch:
    name: If-Match
    in: header
    description: >-
      The response is a 412 unless the key has a value (`*`), or has exactly the versions of one of these ETags.
      `"absent"` matches only a key without a value. The quotes around an ETag from Rondo are optional.
    schema:
      type: string
      pattern: '^[ ,]*([*][ ,]*|((W/)?"([!#-)+-~][!#-~]*|[*][!#-~]+)"( *,[ ,]*| *$))+)$'
    example: '"6f3c2a91d7e845b0-1795266000123456"'
  Prefer:
    name: Prefer
    in: header
    description: With `return=representation` the response contains the value. Other preferences are ignored.
    schema: {type: string}
    example: return=representation
  Ttl:
    name: ttl
    in: query
    description: >-
      The value's TTL, in seconds or as `90s`, `15m`, `1h`, `7d`; 1 s to 3650 d. Default: the bucket's `ttl`.
      With `none`, the value does not expire.
    schema: {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$|^none$'}
    example: 7d
  RondoTtl:
    name: Rondo-Ttl
    in: header
    description: Same as `ttl`. Empty counts as absent.
    schema: {type: string, pattern: '^$|^0*[1-9][0-9]*[smhd]?$|^none$'}
  ContentEncoding:
    name: Content-Encoding
    in: header
    description: Stored and returned with the value. The value is not decoded.
    schema: {type: string, maxLength: 1024}
  RequestId:
    name: X-Request-Id
    in: header
    description: >-
      An id for this request: 1 to 128 visible ASCII characters. The response has the same id. Any other value is
      replaced.
    schema: {type: string}
  Traceparent:
    name: traceparent
    in: header
    description: >-
      W3C trace context. Its trace id becomes the request's id if there is no `X-Request-Id`. A malformed one is
      ignored.
    schema: {type: string}
  Siblings:
    name: siblings
    in: query
    description: >-
      With `json` the response is a 200 with a list of all versions, even if there is only one. Not together with
      `sibling`.
    schema: {enum: [json]}
  Sibling:
    name: sibling
    in: query
    description: >-
      The ETag of one version, without quotes. The response has the raw value of that version and its headers. Not
      together with `siblings`.
    schema: {type: string, pattern: '^(s[0-9a-f]{32}|(0|[1-9a-f][0-9a-f]{0,15})-[1-9a-f][0-9a-f]{0,15})$'}

headers:
  Warning:
    description: A likely mistake in the request, and what to send instead. A bucket with the property `strict` returns 400, except for `keys-remain`.
    schema: {type: string}
    example: 'ignored-header: X-Ttl has no effect; send Rondo-Ttl instead'
  RequestId:
    description: 'The id of the request: as it was sent, or the trace id of `traceparent`, or a new one.'
    required: true
    schema: {type: string, pattern: '^[!-~]{1,128}$'}
    example: 5bd1a3f20c1de7aa
  ETag:
    description: The version, or the set of versions.
    required: true
    schema: {type: string, pattern: '^"(s[0-9a-f]{32}|(0|[1-9a-f][0-9a-f]{0,15})-[1-9a-f][0-9a-f]{0,15})"$'}
    example: '"6f3c2a91d7e845b0-1795266000123456"'
  Context:
    description: >-
      The causal context, for the next request on this key. A write replaces the versions that it covers. A read returns
      nothing older.
    required: true
    schema: {type: string, pattern: '^[A-Za-z0-9_-]{1,4096}$'}
  Acks:
    description: The number of replicas that responded, and N.
    required: true
    schema: {type: string, pattern: '^[0-9]/[1-9]$'}
    example: 2/3
  AcksOfGroup:
    description: Within a group, the number of votes that each key has, and N.
    schema: {type: string, pattern: '^[0-9]/[1-9]$'}
    example: 2/3
  Quorum:
    description: "`strict`: only the key's replicas were counted. `sloppy`: at least one fallback was counted, or a sloppy write may have missed a version that the replicas hold."
    required: true
    schema: {enum: [strict, sloppy]}
    example: strict
  Final:
    description: >-
      The rejection holds for all attempts of this request. None of them was applied, and none will be.
    schema: {enum: ['true']}
  Hinted:
    description: The number of unreachable replicas for which the write is durably kept as a hint. Absent if there are none.
    schema: {type: integer, minimum: 1, maximum: 9}
  Replayed:
    description: >-
      An earlier request with the same `Idempotency-Key` was applied, and this is its response. Nothing was written again.
    schema: {enum: ['true']}
  Siblings:
    description: Number of versions. Absent if there is only one, or after a DELETE none.
    schema: {type: integer, minimum: 1}
    example: 2
  PreferenceApplied:
    description: The response contains the value.
    required: true
    schema: {enum: [return=representation]}
  Deleted:
    description: The key had a value, and its delete is remembered.
    required: true
    schema: {enum: ['true']}
    example: 'true'
  LastModified:
    description: When the coordinator wrote this version (RFC 9110).
    required: true
    schema: {type: string}
    example: Sun, 06 Nov 1994 08:49:37 GMT
  Expires:
    description: When this version expires (RFC 3339); absent if it has no TTL.
    schema: {type: string, format: date-time}
  Location:
    description: The path of the new object.
    required: true
    schema: {type: string, pattern: '^/v1/kv/[A-Za-z0-9._~-]{1,255}/[0-9a-f]{30}$'}
  Progress: {description: The path that shows the progress., required: true, schema: {const: /v1/transfers}}
  Unreached: {description: The regions in which a node has not confirmed the change., schema: {type: string}}
  RetryAfter:
    description: Seconds to wait before the next attempt.
    required: true
    schema: {type: integer, minimum: 1}
    example: 1
  Allow:
    description: The methods that the path supports.
    required: true
    schema: {type: string}
    example: GET, HEAD
  ContentEncodingOut: {description: As it was stored with the value; absent if there was none., schema: {type: string}}
  PreferenceAppliedSometimes: {description: The response contains the value., schema: {enum: [return=representation]}}
  LastModifiedSometimes:
    description: When the coordinator wrote this version (RFC 9110).
    schema: {type: string}
    example: Sun, 06 Nov 1994 08:49:37 GMT
  RetryAfterSometimes:
    description: Seconds to wait before the next attempt.
    schema: {type: integer, minimum: 1}
    example: 1
  DeletedSometimes:
    description: The key had a value, and its delete is remembered.
    schema: {enum: ['true']}
    example: 'true'
  ContextSometimes:
    description: >-
      The causal context, for the next request on this key. A write replaces the versions that it covers. A read returns
      nothing older.
    schema: {type: string, pattern: '^[A-Za-z0-9_-]{1,4096}$'}
  ETagSometimes:
    description: The version, or the set of versions.
    schema: {type: string, pattern: '^"(s[0-9a-f]{32}|(0|[1-9a-f][0-9a-f]{0,15})-[1-9a-f][0-9a-f]{0,15})"$'}
    example: '"6f3c2a91d7e845b0-1795266000123456"'

links:
  Read:
    operationId: getObject
    parameters: {path.bucket: $request.path.bucket, path.key: $request.path.key,
      header.Rondo-Context: $response.header.Rondo-Context}
  Replace:
    operationId: putObject
    parameters: {path.bucket: $request.path.bucket, path.key: $request.path.key,
      header.Rondo-Context: $response.header.Rondo-Context}
  Delete:
    operationId: deleteObject
    parameters: {path.bucket: $request.path.bucket, path.key: $request.path.key,
      header.Rondo-Context: $response.header.Rondo-Context}
  Local: {operationId: getLocal, parameters: {path.bucket: $request.path.bucket, path.key: $request.path.key}}
  Unchanged:
    operationId: getObject
    parameters: {path.bucket: $request.path.bucket, path.key: $request.path.key,
      header.Rondo-Context: $response.header.Rondo-Context, header.If-None-Match: $response.header.ETag}

schemas:
  BucketName: {type: string, pattern: '^[A-Za-z0-9._-]{1,255}(~grouped)?$', maxLength: 255, not: {enum: ['.', '..', .~grouped, ..~grouped]}}
  Key: {type: string, minLength: 1, maxLength: 1024}
  Context: {type: string, pattern: '^[A-Za-z0-9_-]{1,4096}$', description: The value of `Rondo-Context`.}
  ETag:
    type: string
    pattern: ^(absent|s[0-9a-f]{32}|(0|[1-9a-f][0-9a-f]{0,15})-[1-9a-f][0-9a-f]{0,15})$
    description: The value of `ETag`, without the quotes. In a line, `absent` stands for a key without a value.
  NodeId: {type: string, pattern: '^[0-9a-f]{32}$', description: "The node's id, from its data directory."}
