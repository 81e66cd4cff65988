# Batches. Their lines are read and written field by field, so they have no types to derive schemas from.

operations:
  batch:
    tags: [Many keys]
    summary: Runs many puts, gets and deletes
    description: >-
      Each line of the request is an operation, as a JSON object. Each line of the response is its result, in the same
      order. A batch has at most 10,000 lines and 64 MiB. It is not a transaction. If it is retried with its
      `Idempotency-Key`, a line whose key has already been changed by a later line gets the status 409 and the problem `overtaken`.
      The body may also be indented objects, or a JSON array as `application/json`. An array gets an array back.
    parameters: [$IdempotencyKey, $IdempotencyAge, $IdempotencySeries]
    requestBody:
      content:
        application/octet-stream: {schema: {type: string, format: binary}}
        application/x-ndjson: {schema: $Batch}
    responses:
      200:
        description: One line with the result of each operation.
        content: {application/x-ndjson: {schema: $BatchAnswer}}
    errors: [MediaType, NotReady, TimedOut]

schemas:
  Batch:
    description: Each element of the array is one line.
    type: array
    maxItems: 10000
    items:
      oneOf:
        - $BatchPut
        - $BatchGet
        - $BatchDelete
        - $BatchEdit
        - description: The last line of a dump. It has no effect.
          type: object
          required: [end]
          properties: {end: {const: true}}
  BatchPut:
    type: object
    required: [op, bucket, key]
    # With `oneOf` directly beside the properties, the generated Go code lacks their imports.
    if: {type: object}
    then: {oneOf: [{required: [value]}, {required: [text]}, {required: [base64]}, {required: [siblings]}]}
    additionalProperties: false
    properties:
      op: {const: put}
      bucket: $BucketName
      key: $Key
      value: {description: Stored byte for byte.}
      text: {type: string}
      base64: &base64
        type: string
        pattern: ^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$
      content_type: &content_type
        description: >-
          Default: `application/json` for `value`, `text/plain` for `text`, `application/octet-stream` for `base64`.
        $ref: '#/components/schemas/HeaderText'
      content_encoding: $HeaderText
      meta: &meta
        description: The `Rondo-Meta-…` headers of the value, without this prefix.
        type: object
        propertyNames: {pattern: '^[A-Za-z0-9_-]+$'}
        additionalProperties: $HeaderText
      expires: &expires
        description: >-
          When the value expires; null if never. If the time has passed, nothing is written, and the line is a 412 if the key
          has a value.
        type: [string, 'null']
        format: date-time
      siblings:
        description: All versions of the key. They replace what it had.
        type: array
        minItems: 1
        maxItems: 1000
        items: $BatchVersion
      etag: {type: string, description: Marks the hit of a listing. A batch ignores it together with `context`.}
      context: $Context
      if_match: {oneOf: [$ETag, {const: '*'}]}
      if_none_match: {const: '*', description: Not together with `if_match`.}
      ttl: &ttl {oneOf: [{type: integer, minimum: 1, maximum: 315360000}, {type: string, pattern: '^0*[1-9][0-9]*[smhd]?$|^none$'}]}
      r: $BatchQuorum
      w: $BatchQuorum
      if_fields: $IfFields
  BatchVersion:
    type: object
    if: {type: object}
    then: {oneOf: [{required: [value]}, {required: [text]}, {required: [base64]}]}
    additionalProperties: false
    properties:
      value: {description: Stored byte for byte.}
      text: {type: string}
      base64: *base64
      content_type: *content_type
      content_encoding: $HeaderText
      meta: *meta
      expires: *expires
  HeaderText:
    description: 'The value of a header: a text, or `base64` if it is not UTF-8.'
    oneOf:
      - {type: string, pattern: '^[^\x00-\x08\x0a-\x1f\x7f]{1,4096}$'}
      - {type: object, required: [base64], additionalProperties: false, properties: {base64: {type: string}}}
  BatchGet:
    type: object
    required: [op, bucket, key]
    additionalProperties: false
    properties:
      op: {const: get}
      field: {type: string, description: A JSON Pointer to a part of the value.}
      bucket: $BucketName
      key: $Key
      context: $Context
      if_none_match: {oneOf: [$ETag, {const: '*'}]}
      r: $BatchQuorum
      w: $BatchQuorum
      if_match: {oneOf: [$ETag, {const: '*'}]}
  BatchDelete:
    type: object
    required: [op, bucket, key]
    additionalProperties: false
    properties:
      op: {const: delete}
      bucket: $BucketName
      key: $Key
      context: $Context
      if_match: {oneOf: [$ETag, {const: '*'}]}
      r: $BatchQuorum
      w: $BatchQuorum
      if_fields: $IfFields
  IfFields:
    description: >-
      In a linearizable bucket: JSON Pointers, each with the value that its field must have. Otherwise the line is a 412.
      Not together with `if_match` or `if_none_match`.
    type: object
    minProperties: 1
    maxProperties: 16
    # No `additionalProperties: true`: with it, openapi-generator gives a patch another type in Go.
  BatchEdit:
    description: A `patch` with a JSON Merge Patch as its `value` or with a `json_patch`, or an `add`.
    type: object
    required: [op, bucket, key]
    additionalProperties: false
    properties:
      op: {enum: [patch, add]}
      bucket: $BucketName
      key: $Key
      value: {}
      add: {type: integer, format: int64}
      field: {type: string, description: A JSON Pointer to the number.}
      context: $Context
      if_match: {oneOf: [$ETag, {const: '*'}]}
      if_none_match: {const: '*'}
      ttl: *ttl
      keep_ttl: {type: boolean}
      w: $BatchQuorum
      r: $BatchQuorum
      min: {type: integer, format: int64, description: The lowest sum that is allowed.}
      max: {type: integer, format: int64, description: The highest sum that is allowed.}
      json_patch: $JsonPatch
      content_type:
        description: >-
          A `value` that looks like the steps of a JSON Patch is refused, unless this is `application/merge-patch+json`.
        type: string
      if_fields: $IfFields
  BatchQuorum:
    description: Same as the query parameter with this name. Only `w` can be `each-quorum`.
    oneOf: [{type: integer, minimum: 1, maximum: 9}, {enum: [one, quorum, all, local-quorum, each-quorum, strong]}]
  BatchAnswer:
    description: 'Each element of the array is one line: the result of the operation in the same position.'
    type: array
    items:
      type: object
      required: [status]
      additionalProperties: false
      properties:
        status:
          type: integer
          minimum: 200
          maximum: 599
          description: The status that a single request would have had.
        bucket: {type: string}
        key: {type: string}
        etag: {oneOf: [$ETag, {type: 'null'}]}
        context: $Context
        replayed:
          type: boolean
          description: True if an earlier request with the same `Idempotency-Key` already applied this write. Otherwise absent.
        final:
          type: boolean
          description: True if this rejection holds for all attempts of the write, as with `Idempotency-Final`. Otherwise absent.
        warning: {type: string, description: A likely mistake in this line. It has the form of `Rondo-Warning`.}
        siblings: {type: array, minItems: 2, items: $Sibling}
        conflicts: {type: integer, description: The concurrent values that a document does not show.}
        content_type: {type: string}
        content_encoding: {type: string}
        expires: {type: string, format: date-time}
        metadata:
          type: object
          additionalProperties: {type: string}
          description: The `Rondo-Meta-…` headers of the value.
        value:
          description: >-
            The value, if its content type is JSON and it parses; unchanged except for white space around it and line
            ends.
        text: {type: string, description: 'The value, if it is any other UTF-8 text.'}
        base64: {type: string, description: Any other value., contentEncoding: base64}
        error: $Problem
