# Listings, deletes of many keys and watches. `../openapi.rs` explains the short forms.

operations:
  listKeys:
    tags: [Many keys]
    summary: Lists the keys of a bucket in byte order
    description: >-
      With `Accept: application/x-ndjson` the response is a stream of all keys, with one item per line. The last line
      has `end` and `count`.
    parameters:
      - name: prefix
        in: query
        description: Lists only keys that begin with this text, which has at most 1,024 bytes.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: limit
        in: query
        description: 'Maximum number of keys in the page or stream. Default: 100 for a page, all for a stream.'
        schema: {type: integer, minimum: 1, maximum: 10000}
      - name: cursor
        in: query
        description: The `next` of an earlier page of the same bucket and prefix.
        schema: {type: string, pattern: '^[A-Za-z0-9_-]+$', maxLength: 1381}
      - name: after
        in: query
        description: Lists only keys after this one, which begins with the prefix. Not together with `cursor`.
        schema: {type: string, minLength: 1, maxLength: 1024}
      - name: values
        in: query
        description: >-
          With `Accept: application/x-ndjson`: each line has the values of a key, and `POST /v1/batch` takes it back.
        schema: {enum: ['true', 'false']}
      - $R
      - $Quorum
      - $Timeout
      - $RondoR
      - $RondoQuorum
      - $RondoTimeout
    responses: &listed
      200:
        description: A page of keys, or the stream.
        headers: {Rondo-Quorum: $Quorum}
        content: {application/json: {schema: $Listing}, application/x-ndjson: {schema: $ListingStream}}
    errors: [UnavailableRead, TimedOut]
    head:
      operationId: headKeys
      responses: *listed
  deleteObjects:
    tags: [Many keys]
    summary: Deletes all keys of a bucket, or those with a prefix
    description: >-
      Deletes what a listing would show. The response is a stream: about once a second and after every 1,000 keys, a
      line has the number of deleted keys. The bucket's properties stay.
    parameters:
      - name: prefix
        in: query
        required: true
        allowEmptyValue: true
        description: Deletes only keys that begin with this text. An empty one deletes all keys.
        schema: {type: string, maxLength: 1024}
        example: old/
      - $R
      - $W
      - $Quorum
      - $Timeout
      - $RondoR
      - $RondoW
      - $RondoQuorum
      - $RondoTimeout
    responses:
      200:
        description: The number of deleted keys, while they are deleted.
        content: {application/x-ndjson: {schema: $DeleteStream}}
    errors: [UnavailableRead, TimedOut]
  watchBucket:
    tags: [Watching]
    summary: Every write of a bucket, as server-sent events
    parameters:
      - name: prefix
        in: query
        description: Reports only keys that begin with this text.
        schema: {type: string, maxLength: 1024}
      - name: Last-Event-ID
        in: header
        description: The id of the last event that the client got.
        schema: {type: string, pattern: '^[0-9]{1,19}$'}
    responses:
      200:
        description: Events of the kinds `put`, `delete`, `conflict` and `gap`, until the client disconnects.
        content: {text/event-stream: {schema: {type: string}}}
    errors: [NotReady]
    head: {operationId: headWatch}

schemas:
  ListingStream:
    description: Each element of the array is one line.
    type: array
    minItems: 1
    items:
      oneOf:
        - $ListingItem
        - $BatchPut
        - description: The last line. It has `next` if `limit` ended the stream.
          type: object
          required: [end, count]
          additionalProperties: false
          properties: {end: {const: true}, count: {type: integer, minimum: 0}, next: {type: string}}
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
          properties: {end: {const: true}, deleted: {type: integer, minimum: 0}}
        - description: The last line of a response that failed before its end.
          type: object
          required: [error]
          additionalProperties: false
          properties: {error: $Problem}
