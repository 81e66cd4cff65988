# Transactions. They have the lines of batches.

operations:
  transaction:
    tags: [Many keys]
    summary: Changes several keys together or not at all, or reads them at one instant
    description: >-
      Each line of the request is an operation on another key of a linearizable bucket, as a JSON object. If one line is a
      `get`, all must be. A transaction has at most 100 lines, and 4 MiB of values. A conflict makes it wait. If a line is
      refused, nothing changes, and the problem names the first such line in `line`.
      The body may also be indented objects, or a JSON array as `application/json`. An array gets an array back.
    parameters: [$Timeout, $RondoTimeout, $IdempotencyKey, $IdempotencyAge, $IdempotencySeries]
    requestBody:
      content:
        application/octet-stream: {schema: {type: string, format: binary}}
        application/x-ndjson: {schema: $Transaction}
    responses:
      200:
        description: The transaction has happened. One line with the result of each operation.
        headers: {Idempotency-Replayed: $Replayed}
        content: {application/x-ndjson: {schema: $BatchAnswer}}
    errors: [LineRefused, ConditionFailed, MediaType, NameReused, UnavailableTransaction, TimedOut, LowDisk]

errors:
  LineRefused:
    problems: [out-of-bounds, not-a-number, patch-failed, not-json]
    description: A line does not fit the value of its key. Nothing was written.
  UnavailableTransaction:
    problems: [quorum-unavailable, not-ready, outcome-forgotten, bucket-lost, bucket-converting, transactions-held]
    description: >-
      Not enough replicas of a key are reachable, transactions are paused for a backup, or this node is not ready. `outcome` says
      whether the transaction may have been applied.

schemas:
  Transaction:
    description: >-
      Each element of the array is one line. No line has `siblings`, and a `get` has no condition. A line's `r` and `w` must be
      levels that a majority satisfies.
    type: array
    minItems: 1
    maxItems: 100
    items: {oneOf: [$BatchPut, $BatchGet, $BatchDelete, $BatchEdit, $TransactionCheck]}
  TransactionCheck:
    description: A condition on a key that the transaction does not change. It needs one of the fields beside the names.
    type: object
    required: [op, bucket, key]
    additionalProperties: false
    properties:
      op: {const: check}
      bucket: $BucketName
      key: $Key
      context: $Context
      if_match: {oneOf: [$ETag, {const: '*'}]}
      if_none_match: {const: '*'}
      if_fields: {type: object, minProperties: 1, description: The expected value for each JSON Pointer.}
  Problem:
    properties:
      line: {type: integer, minimum: 1, description: The line because of which a transaction has failed.}
      bucket: {type: string, description: The bucket of that line.}
      key: {type: string, description: The key of that line.}
