# The operations on single keys. `../openapi.rs` explains the short forms.

operations:
  postObject:
    tags: [Objects]
    summary: Stores a value under a key that the node chooses
    description: All attempts with the same `Idempotency-Key` get the same key.
    parameters: [$R, $W, $Quorum, $Timeout, $RondoR, $RondoW, $RondoQuorum, $RondoTimeout, $Ttl, $RondoTtl,
      $IdempotencyKey, $Prefer, $ContentEncoding, $IdempotencyAge, $IdempotencySeries]
    requestBody: &value
      description: >-
        The value: any data of up to `limits.value_bytes` (4 MiB). `Content-Type` (default `application/octet-stream`)
        and up to 32 `Rondo-Meta-…` headers with 4 KiB in total are stored and returned with it.
      content:
        application/octet-stream: {schema: {type: string, format: binary}}
        text/plain: {schema: {type: string}, example: green}
        application/json: {schema: {type: object, additionalProperties: true}, example: {kind: pear}}
        '*/*': {schema: {}}
    responses:
      201:
        description: 'The value was stored. With `Prefer: return=representation` the response contains it.'
        headers: {Location: $Location, ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum,
          Rondo-Hinted: $Hinted, Rondo-Siblings: $Siblings, Preference-Applied: $PreferenceAppliedSometimes,
          Idempotency-Replayed: $Replayed,
          Last-Modified: $LastModifiedSometimes, Rondo-Expires: $Expires, Content-Encoding: $ContentEncodingOut}
    errors: [TooManySiblings, NameReused, UnavailableWrite, TimedOut, LowDisk]
  getObject:
    tags: [Objects]
    summary: Reads a value
    description: >-
      If the key has several concurrent versions, the response is a 409, so that a script that does not expect them
      stops.
    parameters: [$Siblings, $Sibling, $R, $W, $Quorum, $Timeout, $RondoR, $RondoW, $RondoQuorum, $RondoTimeout,
      $RondoContext, $Range, $IfRange, $IfNoneMatchRead, $Field, $Conflicts, $IfMatch]
    responses:
      200:
        description: >-
          The value, or the version that `?sibling=` names. With `?siblings=json` or a matching `Accept`, a list of all
          versions: a `SiblingList` or `multipart/mixed`. These two types are not listed below, because a client that
          accepts all listed types wants the value.
        headers: &read {Rondo-Conflicts: $Conflicts, ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum,
          Rondo-Siblings: $Siblings, Last-Modified: $LastModifiedSometimes, Rondo-Expires: $Expires,
          Content-Encoding: $ContentEncodingOut}
        content: &bytes {application/octet-stream: {schema: {type: string, format: binary}}, '*/*': {schema: {}}}
        links: {replace: $Replace, delete: $Delete, unchanged: $Unchanged}
      206:
        description: The part of the value that `Range` asks for.
        headers:
          ETag: $ETag
          Rondo-Context: $Context
          Rondo-Acks: $Acks
          Rondo-Quorum: $Quorum
          Rondo-Siblings: $Siblings
          Last-Modified: $LastModifiedSometimes
          Rondo-Expires: $Expires
          Content-Range:
            required: true
            schema: {type: string}
            description: The position of the part, and the size of the whole value.
          Content-Encoding: $ContentEncodingOut
        content: *bytes
      304:
        description: The client already has this version (`If-None-Match`).
        headers: *read
    errors: [NotFound, Siblings, ConditionFailed, NoSuchRange, UnavailableRead, TimedOut]
  putObject:
    tags: [Objects]
    summary: Stores a value
    description: >-
      With a context, the write replaces the versions that the context covers. Without one, the bucket's `blind_put`
      decides what it replaces.
    parameters: [$R, $W, $Quorum, $Timeout, $RondoR, $RondoW, $RondoQuorum, $RondoTimeout, $Ttl, $RondoTtl,
      $RondoContext, $IfMatch, $IfNoneMatchWrite, $IdempotencyKey, $Prefer, $ContentEncoding, $IdempotencyAge, $IdempotencySeries,
      $IfField, $FieldEq, $FieldTyped]
    requestBody: *value
    responses:
      200:
        description: 'The value was stored, and the response contains it (`Prefer: return=representation`).'
        headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Rondo-Siblings: $Siblings, Last-Modified: $LastModified, Rondo-Expires: $Expires,
          Content-Encoding: $ContentEncodingOut, Preference-Applied: $PreferenceApplied}
        content: *bytes
        links: &written {read: $Read, replace: $Replace, delete: $Delete, local: $Local}
      204:
        description: The value was stored.
        headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Rondo-Siblings: $Siblings}
        links: *written
    errors: [TooManySiblings, ConditionFailed, NameReused, UnavailableWrite, TimedOut, LowDisk]
  addToObject:
    tags: [Objects]
    summary: Adds to a number
    description: >-
      In linearizable buckets, and in those with `conflict: merge`. The value, or its `field`, must be an integer.
      A missing one counts as 0. In a linearizable bucket, it removes the key's TTL unless it has `field`, `ttl` or
      `keep_ttl`. That gets a `Rondo-Warning`, or a 400 in a `strict` bucket.
    parameters:
      - name: add
        in: query
        required: true
        description: The number to add. It can be negative.
        schema: {type: integer, format: int64}
        example: 1
      - name: repeats
        in: query
        description: >-
          For a retry with the same `Idempotency-Key`: the context of a read before the first attempt. If the record
          of that attempt may have been discarded, the response is a 503 and nothing is added.
        schema: $Context
      - $Field
      - $KeepTtl
      - $W
      - $Quorum
      - $RondoW
      - $RondoQuorum
      - $Timeout
      - $RondoTimeout
      - $Ttl
      - $RondoTtl
      - $RondoContext
      - $IfMatch
      - $IfNoneMatchWrite
      - $IdempotencyKey
      - $IdempotencyAge
      - $IdempotencySeries
      - name: min
        in: query
        description: In a linearizable bucket, a lower sum is a 409, and nothing is added.
        schema: {type: integer, format: int64}
      - name: max
        in: query
        description: In a linearizable bucket, a higher sum is a 409, and nothing is added.
        schema: {type: integer, format: int64}
      - $R
      - $RondoR
      - $IfField
      - $FieldEq
      - $FieldTyped
    responses:
      200:
        description: The new number.
        headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Rondo-Expires: $Expires}
        content: {text/plain: {schema: {type: string}, example: "42\n"}}
    errors: [NotANumber, TooLarge, ConditionFailed, NameReused, UnavailableWrite, TimedOut, LowDisk]
  patchObject:
    tags: [Objects]
    summary: Changes fields of a JSON value, or the TTL of any value
    description: >-
      Without a body, the value, its content type and its metadata stay, and `Rondo-Ttl` or `ttl` is required.
    parameters: [$R, $W, $Quorum, $Timeout, $RondoR, $RondoW, $RondoQuorum, $RondoTimeout, $Ttl, $RondoTtl,
      $RondoContext, $IfMatch, $IfNoneMatchWrite, $IdempotencyKey, $Prefer, $KeepTtl, $IdempotencyAge, $IdempotencySeries,
      $IfField, $FieldEq, $FieldTyped]
    requestBody:
      description: >-
        A JSON Merge Patch (RFC 7396), in a linearizable bucket or one with `conflict=merge`. A linearizable bucket also
        takes a JSON Patch (RFC 6902) as `application/json-patch+json`, with the schema `JsonPatch`. That type is not
        listed, because a second one breaks generated clients. They can send a JSON Patch in a batch.
      content: {application/merge-patch+json: {schema: {type: object, additionalProperties: true}}}
    responses:
      200:
        description: 'The value was changed, and the response contains it (`Prefer: return=representation`).'
        headers: {Rondo-Conflicts: $Conflicts,
          ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Last-Modified: $LastModified, Rondo-Expires: $Expires, Content-Encoding: $ContentEncodingOut,
          Preference-Applied: $PreferenceApplied}
        content: *bytes
      204:
        description: The value was changed.
        headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Rondo-Expires: $Expires}
        links: {read: $Read, local: $Local}
    errors: [NotFound, BodyStalled, PatchRefused, MediaType, NameReused, ConditionFailed, UnavailableWrite, TimedOut, LowDisk]
  deleteObject:
    tags: [Objects]
    summary: Deletes a value
    description: >-
      With a context, the delete removes the versions that the context covers, and a concurrent version survives.
      Without one, it removes everything that was acknowledged before.
    parameters: [$R, $W, $Quorum, $Timeout, $RondoR, $RondoW, $RondoQuorum, $RondoTimeout, $RondoContext, $IfMatch,
      $IdempotencyKey, $IdempotencyAge, $IdempotencySeries, $IfField, $FieldEq, $FieldTyped]
    responses:
      204:
        description: >-
          The value was deleted, or there was none. `Rondo-Siblings` is present if a concurrent version survives.
        headers: {Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum, Rondo-Hinted: $Hinted,
          Idempotency-Replayed: $Replayed,
          Rondo-Siblings: $Siblings}
        links: {read: $Read, local: $Local}
    errors: [TooManySiblings, ConditionFailed, NameReused, UnavailableWrite, TimedOut, LowDisk]
  getState:
    tags: [Terraform]
    summary: Reads a state
    responses:
      200:
        description: The state.
        headers: {ETag: $ETag, Rondo-Context: $Context, Rondo-Acks: $Acks, Rondo-Quorum: $Quorum,
          Last-Modified: $LastModified}
        json: {}
    errors: [NotFound, Siblings, UnavailableRead, TimedOut]
  postState:
    tags: [Terraform]
    summary: Stores a new state
    parameters: [$LockId]
    requestBody: {required: true, json: {}}
    responses: {200: {description: The state was stored.}}
    errors: [Locked, UnavailableWrite, TimedOut, LowDisk]
  deleteState:
    tags: [Terraform]
    summary: Deletes a state
    parameters: [$LockId]
    responses: {200: {description: 'The state was deleted, or there was none.'}}
    errors: [Locked, UnavailableWrite, TimedOut, LowDisk]

parameters:
  Field:
    name: field
    in: query
    description: A JSON Pointer to a part of the value. The empty one is the whole value.
    schema: {type: string, pattern: '^(/|$)'}
  Conflicts:
    name: conflicts
    in: query
    description: Returns a document as `value`, and as `conflicts` the concurrent values that it does not show.
    schema: {type: boolean}
  IfField:
    name: if_field
    in: query
    description: >-
      In a linearizable bucket: a JSON Pointer to a field that must have the value in `eq`. Otherwise the response is a 412.
      Repeat both for up to 16 fields. Not together with another condition.
    schema: {type: array, items: {type: string}}
  FieldEq:
    name: eq
    in: query
    description: The value for each `if_field`, in their order.
    schema: {type: array, items: {type: string}}
  FieldTyped:
    name: typed
    in: query
    description: The values of `eq` are JSON. Otherwise `42` stands for the number and the text.
    schema: {enum: ['true', 'false']}
  KeepTtl: {name: keep_ttl, in: query, description: The TTL applies only if the key is created., schema: {type: boolean}}

schemas:
  JsonPatch:
    description: A JSON Patch (RFC 6902). Either all of its operations take effect, or none.
    type: array
    maxItems: 1000
    items: $JsonPatchOperation
  JsonPatchOperation:
    type: object
    required: [op, path]
    properties:
      op:
        description: >-
          `rondo-add` and `rondo-max` are Rondo's extensions. The first adds `value` to a number. The second sets a number to
          `value` if that is greater.
        enum: [add, remove, replace, move, copy, test, rondo-add, rondo-max]
      path: {type: string, description: A JSON Pointer.}
      from: {type: string, description: 'A JSON Pointer, for `move` and `copy`.'}
      value: {description: 'For `add`, `replace` and `test`. A number for the extensions.'}
      min: {type: number, description: 'For `rondo-add`: the lowest sum that is allowed.'}
      max: {type: number, description: 'For `rondo-add`: the highest sum that is allowed.'}

headers:
  Conflicts: {description: The number of concurrent values that a document does not show., schema: {type: integer}}
