# Listings, deletes of many keys and watches. `../openapi.rs` explains the short forms.

operations:
  listKeys:
    tags: [Many keys]
    summary: Lists the keys of a bucket in byte order, or finds them in an index
    description: >-
      With `Accept: application/x-ndjson` the response is a stream of all keys, with one item per line. The last line
      has `end` and `count`.
    parameters:
      - name: prefix
        in: query
        description: >-
          Lists only keys with this prefix (up to 1,024 bytes). With `index`, applies to the first field without `eq`.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: limit
        in: query
        description: 'Maximum number of keys in the page or stream. Default: 100 for a page, all for a stream.'
        schema: {type: integer, minimum: 1, maximum: 10000}
      - name: cursor
        in: query
        description: The `next` of an earlier page with the same bucket, prefix, delimiter, query and order.
        schema: {type: string, pattern: '^[A-Za-z0-9_-]+$', maxLength: 3480}
      - name: after
        in: query
        description: Lists only keys after this one, which must have the prefix. Cannot be used with `cursor`.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: end
        in: query
        description: The listing ends before it reaches this key.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: delimiter
        in: query
        description: Keys that have this text after the prefix are shown as one folder.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: index
        in: query
        description: Queries this index, sorted by its fields. Cannot be used with `after`, `end` or `delimiter`.
        schema: {type: string, minLength: 1, maxLength: 255}
      - name: group
        in: query
        description: The group to search. Required if the index's first field is `group`, and rejected otherwise.
        schema: {type: string, maxLength: 1024, pattern: '^[^/]*$'}
      - name: eq
        in: query
        description: The value of a leading field of the index. Repeat it for each further field.
        schema: {type: array, maxItems: 3, items: {type: string}}
      - name: gt
        in: query
        description: The first field without `eq` is greater than this value.
        schema: {type: string, minLength: 1}
      - name: gte
        in: query
        description: The first field without `eq` is at least this value.
        schema: {type: string, minLength: 1}
      - name: lt
        in: query
        description: The first field without `eq` is less than this value.
        schema: {type: string, minLength: 1}
      - name: lte
        in: query
        description: The first field without `eq` is at most this value.
        schema: {type: string, minLength: 1}
      - name: typed
        in: query
        description: The values of `eq` and of the range are JSON. Otherwise `42` matches a number or a string.
        schema: {enum: ['true', 'false']}
      - name: skipped
        in: query
        description: Lists the keys that exceed a limit of the index.
        schema: {enum: ['true', 'false']}
      - name: reverse
        in: query
        description: Lists the highest key first.
        schema: {enum: ['true', 'false']}
      - name: siblings
        in: query
        description: Lists only keys with siblings.
        schema: {enum: ['true', 'false']}
      - name: watch
        in: query
        description: Adds the id from which a watch can continue without a gap.
        schema: {enum: ['true', 'false']}
      - name: values
        in: query
        description: >-
          Streams each key's values, ETag and context, in the format that `POST /v1/batch` accepts. With
          `Accept: application/x-ndjson`, it is a dump, with exact values but no ETags or contexts.
        schema: {enum: ['true', 'false']}
      - name: count
        in: query
        description: Returns the number of hits as `count`, without items. Cannot be used with `values` or `watch`.
        schema: {enum: ['true', 'false']}
      - name: Prefer
        in: header
        description: 'For a dump. `versions` adds ETags and contexts. With `readable`, JSON is never sent as `text`.'
        schema: {type: string}
      - $R
      - $Quorum
      - $Timeout
      - $RondoR
      - $RondoQuorum
      - $RondoTimeout
    responses: &listed
      200:
        description: A page of keys, or the stream.
        headers:
          Rondo-Quorum: $Quorum
          Rondo-Acks: $AcksOfGroup
          Rondo-Watch-Id: {description: With `watch=true`; the id from which a watch can continue., schema: {type: string}}
          Rondo-Skipped:
            description: With `index`; how many keys exceed its limits (up to 100). Absent if none do.
            schema: {type: integer, minimum: 1}
        content: {application/json: {schema: $Listing}, application/x-ndjson: {schema: $ListingStream}}
    errors: [UnavailableListing, TimedOut]
    head:
      operationId: headKeys
      responses: *listed
  deleteObjects:
    tags: [Many keys]
    summary: Deletes all keys of a bucket, or those with a prefix
    description: >-
      Deletes what a listing would show. The response is a stream: about once a second and after every 1,000 keys, a
      line reports the number of deleted keys. The bucket's properties are kept.
    parameters:
      - name: prefix
        in: query
        allowEmptyValue: true
        description: Deletes the keys with this prefix. An empty prefix matches all keys, but strict buckets reject it.
        schema: {type: string, maxLength: 1024}
        example: old/
      - name: after
        in: query
        description: Deletes only keys after this one, which must have the prefix.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: end
        in: query
        description: Deletes only keys before this one.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - $R
      - $W
      - $Quorum
      - $Timeout
      - $RondoR
      - $RondoW
      - $RondoQuorum
      - $RondoTimeout
      - name: all
        in: query
        description: Deletes all keys. A request needs either this or `prefix`.
        schema: {type: boolean}
    responses:
      200:
        description: A running count of deleted keys.
        headers: {Rondo-Quorum: $Quorum, Rondo-Acks: $AcksOfGroup}
        content: {application/x-ndjson: {schema: $DeleteStream}}
    errors: [UnavailableRead, TimedOut]
  watchBucket:
    tags: [Watching]
    summary: Every write to a bucket, as server-sent events
    parameters:
      - name: prefix
        in: query
        description: Reports only keys that begin with this text.
        schema: {type: string, maxLength: 1024}
      - name: after
        in: query
        description: The `watch_id` of a listing, or the id or `resume` of an event. `Last-Event-ID` takes precedence.
        schema: {type: string, pattern: '^[0-9]{1,19}(-[0-9]{1,20}-[0-9]{1,5}-[0-9]{1,5}-[0-9]{1,20})?$'}
      - name: values
        in: query
        description: Includes values in events.
        schema: {enum: ['true', 'false']}
      - name: expiry
        in: query
        description: Adds an `expire` event when a value expires. A bucket with `keep_changes` always has these.
        schema: {enum: ['true', 'false']}
      - name: once
        in: query
        description: Ends the response with an `end` event once it has caught up.
        schema: {enum: ['true', 'false']}
      - name: Prefer
        in: header
        description: 'JSON that contains a newline is returned as `value` and `base64`. `readable` returns only `value`; `exact` returns `text`.'
        schema: {type: string}
      - name: Last-Event-ID
        in: header
        description: The id of the last event that the client has handled, or its `resume` field.
        schema: {type: string, pattern: '^[0-9]{1,19}(-[0-9]{1,20}-[0-9]{1,5}-[0-9]{1,5}-[0-9]{1,20})?$'}
    responses:
      200:
        description: >-
          `put`, `delete`, `conflict`, `expire` and `gap` events, until `end` or until the client disconnects.
        content: {text/event-stream: {schema: {type: string}}}
    errors: [UnavailableWatch]
    head: {operationId: headWatch}

schemas:
  Listing:
    properties:
      count: {type: integer, minimum: 0, description: 'Only with `count=true`: the number of keys and folders, up to `limit`.'}
  ListingStream:
    description: Each element of the array is one line.
    type: array
    minItems: 1
    items:
      oneOf:
        - $ListingItem
        - $BatchPut
        - description: A folder.
          type: object
          required: [folder]
          additionalProperties: false
          properties: {folder: {type: string}}
        - description: The last line. It has `next` if `limit` ended the stream.
          type: object
          required: [end, count]
          additionalProperties: false
          properties:
            {end: {const: true}, count: {type: integer, minimum: 0}, next: {type: string}, watch_id: {type: string}}
        - description: The last line of a stream that failed before its end.
          type: object
          required: [error]
          additionalProperties: false
          properties: {error: $Problem}
  DeleteStream:
    description: Each element of the array is one line.
    type: array
    minItems: 1
    items:
      oneOf:
        - description: Keys deleted so far. The last line of a complete response has `end`.
          type: object
          required: [deleted]
          additionalProperties: false
          # For an optional `const: true`, openapi-python-client writes code with a syntax error.
          properties:
            end: {type: boolean}
            deleted: {type: integer, minimum: 0}
            quorum: {type: string, description: '`sloppy`, once a fallback was counted.'}
        - description: The last line of a response that failed before its end.
          type: object
          required: [error]
          additionalProperties: false
          properties: {error: $Problem}
