openapi: 3.1.0
info:
  title: Quipu
  version: "1"
  description: Publishes and reads events. Any node serves any request.
  license: { name: Apache-2.0, identifier: Apache-2.0 }
servers:
  - url: ..
security:
  - bearer: []
  - {}
paths:
  /v1/topics/{topic}/events:
    post:
      operationId: publishEvent
      summary: Publish one event
      description: >-
        The body is the event's value. Each header `ce-NAME` becomes the record header `ce_NAME`.
        The response comes when a quorum has the event on disk. Needs `publish` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - { name: key, in: query, schema: { type: string }, description: Events with the same key keep their order. }
        - { name: partition, in: query, schema: { $ref: "#/components/schemas/Partition" }, description: "By default, the key chooses it." }
        - $ref: "#/components/parameters/encode"
        - name: ce-type
          in: header
          schema: { type: string, minLength: 1, maxLength: 512 }
          description: The event's type. The other required CloudEvents attributes are then added if they are missing.
      requestBody:
        content:
          application/json: { schema: {}, example: { amount: 120 } }
          application/octet-stream: { schema: { type: string, format: binary } }
      responses:
        "200":
          description: The event is stored.
          content: { application/json: { schema: { $ref: "#/components/schemas/Position" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: streamEvents
      summary: Stream records as server-sent events
      description: >-
        The event `start` carries the first id.
        The data of an unnamed event is a Record. The event `reset` reports that the stream could not
        continue at its position, and `problem` that it ends; the data of both is a Problem. The
        default of `from` is `end`. Needs `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/after"
        - $ref: "#/components/parameters/partitions"
        - { name: Last-Event-ID, in: header, schema: { type: string }, description: The last `id` of an earlier stream. It overrides `after` and `from`. }
      responses:
        "200":
          description: A stream without an end.
          content: { text/event-stream: {} }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/records:
    post:
      operationId: publishRecords
      summary: Publish up to 1,000 records in 4 MiB
      description: >-
        The body has one NewRecord per line. If a line is invalid, nothing is stored. Storing is not
        atomic: unless all records are stored, the response is a Problem with `results`. Needs
        `publish` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/encode"
      requestBody:
        required: true
        content:
          application/x-ndjson: { schema: { type: string }, example: "{\"key\":\"a\",\"value\":{\"amount\":1}}\n{\"value\":\"text\"}\n" }
          application/json: { schema: { $ref: "#/components/schemas/NewRecord" } }
      responses:
        "200":
          description: All records are stored.
          content:
            application/json:
              schema:
                type: object
                required: [results]
                properties:
                  results: { type: array, items: { $ref: "#/components/schemas/Position" } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: readRecords
      summary: Read one page of records
      description: Records are in order within each partition. The default of `from` is `start`. Needs `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/from"
        - { name: until, in: query, schema: { type: string, default: end }, description: "Where to stop, exclusively: `end`, an offset, a time or an age." }
        - $ref: "#/components/parameters/after"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/partitions"
      responses:
        "200":
          description: Up to `limit` records or 4 MiB.
          content:
            application/json:
              schema:
                type: object
                required: [records, after, has_more]
                properties:
                  records: { type: array, items: { $ref: "#/components/schemas/Record" } }
                  after: { type: string, description: The token for the next page. }
                  has_more: { type: boolean }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/groups/{group}/receive:
    post:
      operationId: receive
      summary: Read from a group's positions
      description: >-
        Returns the same records until they are acknowledged. `from` applies only to a group without
        a position in the topic, and its default is `start`. Needs `join` on the group, and
        `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/group"
        - { name: topic, in: query, required: true, schema: { $ref: "#/components/schemas/TopicName" }, example: fees }
        - { name: wait, in: query, schema: { type: string, default: 0s }, description: "How long to wait for a record, at most `30s`." }
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/partitions"
      responses:
        "200":
          description: Up to `limit` records or 4 MiB. The list is empty if none arrived in time.
          content:
            application/json:
              schema:
                type: object
                required: [records]
                properties:
                  records:
                    type: array
                    items:
                      allOf:
                        - $ref: "#/components/schemas/Record"
                        - { type: object, required: [ack], properties: { ack: { type: string } } }
                  skipped: { type: integer, description: The offsets that were deleted before the group read them. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/groups/{group}/acks:
    post:
      operationId: acknowledge
      summary: Commit a group's positions
      description: >-
        A token commits its record and all earlier ones of its partition. It never moves a position
        back, so the request can be repeated. Needs the permissions of `receive`.
      parameters:
        - $ref: "#/components/parameters/group"
      requestBody:
        required: true
        content:
          application/json:
            schema:
              type: object
              required: [ack]
              additionalProperties: false
              properties:
                ack: { type: array, maxItems: 1000, items: { type: string } }
      responses:
        "204": { description: The positions are stored. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
components:
  securitySchemes:
    bearer: { type: http, scheme: bearer, description: An API token or a JWT. }
  parameters:
    topic: { name: topic, in: path, required: true, schema: { $ref: "#/components/schemas/TopicName" }, example: fees }
    group: { name: group, in: path, required: true, schema: { type: string, minLength: 1 }, example: sms }
    from:
      name: from
      in: query
      schema: { type: string }
      example: start
      description: "Where to start in each partition: `start`, `end`, an offset (`42`), the last records (`-10`), a time (`@2026-01-01T00:00Z`) or an age (`@-1h`)."
    after: { name: after, in: query, schema: { type: string }, description: "The `after` of a page, or the `id` of a stream. It overrides `from`. Keep the other parameters." }
    limit: { name: limit, in: query, schema: { type: integer, minimum: 1, maximum: 1000, default: 100 } }
    partitions:
      name: partition
      in: query
      schema: { type: array, maxItems: 256, items: { $ref: "#/components/schemas/Partition" } }
      description: The partitions to read. The default is all of them, if the topic has at most 256.
    encode: { name: encode, in: query, schema: { type: boolean, default: true }, description: "Whether JSON is encoded with the topic's schema, if it has one." }
  responses:
    Problem:
      description: The request failed.
      headers:
        Retry-After: { schema: { type: integer }, description: "The seconds to wait, if a retry can help." }
      content: { application/problem+json: { schema: { $ref: "#/components/schemas/Problem" } } }
  schemas:
    TopicName: { type: string, pattern: "^[A-Za-z0-9._-]{1,249}$" }
    Partition: { type: integer, minimum: 0, maximum: 9999 }
    Bytes:
      description: 'Text, a JSON object or array, `{"hex":"ff00"}` for other bytes, or null.'
    Position:
      type: object
      required: [topic, partition, offset]
      properties:
        topic: { type: string }
        partition: { type: integer }
        offset: { type: integer, format: int64 }
    Headers:
      type: array
      description: Pairs of a name and its Bytes. A name may repeat.
      items: { type: array, minItems: 2, maxItems: 2, items: {} }
    NewRecord:
      type: object
      required: [value]
      properties:
        value: { $ref: "#/components/schemas/Bytes" }
        key: { $ref: "#/components/schemas/Bytes" }
        headers: { oneOf: [{ $ref: "#/components/schemas/Headers" }, { type: [object, "null"] }] }
        partition: { type: [integer, "null"], minimum: 0 }
        timestamp: { type: [string, integer, "null"], description: "RFC 3339, or milliseconds since 1970. The default is now." }
    Record:
      type: object
      required: [topic, partition, offset, timestamp, key, value, headers]
      properties:
        topic: { type: string }
        partition: { type: integer }
        offset: { type: integer, format: int64 }
        timestamp: { type: string, description: RFC 3339. }
        key: { $ref: "#/components/schemas/Bytes" }
        value: { $ref: "#/components/schemas/Bytes" }
        headers: { $ref: "#/components/schemas/Headers" }
        envelope: { type: object, description: The CloudEvents attributes of a typed event. }
        decoded: { description: "The value as JSON, if it is encoded with a schema." }
        schema_id: { type: integer }
        schema_error: { type: string, description: Why the value could not be decoded. }
        decoded_key: {}
        key_schema_id: { type: integer }
        key_schema_error: { type: string }
    Problem:
      type: object
      description: RFC 9457.
      required: [type, title, status, detail, code, effect, fields]
      properties:
        type: { type: string }
        title: { type: string, description: "The name of the code, such as UNKNOWN_TOPIC." }
        status: { type: integer }
        detail: { type: string, description: "What was wrong, and what to do." }
        code: { type: string, pattern: "^QP[0-9]{4}$" }
        effect: { type: string, enum: [none, unknown], description: Whether the request may have taken effect. }
        fields: { type: object, additionalProperties: { type: string } }
        results:
          type: array
          description: For each record of the request, its Position, or an object whose `error` is a Problem.
          items: { type: object }
