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
        - $ref: "#/components/parameters/create"
        - { name: after, in: query, schema: { type: string }, description: "Queues deliver the event after this time, such as `10m`." }
        - { name: at, in: query, schema: { type: string }, description: "Queues deliver the event at this time: RFC 3339, or milliseconds since 1970." }
        - { name: Delay-Ticket, in: header, schema: { type: string }, description: "Instead of `after` or `at`: a ticket that the caller has drawn for this topic and key. It cancels the copies of all attempts." }
        - $ref: "#/components/parameters/ticketIsNew"
        - $ref: "#/components/parameters/handledBy"
        - $ref: "#/components/parameters/handlingWait"
        - $ref: "#/components/parameters/idempotencyKey"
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
        The event `skipped` has a list of texts about undecodable batches that the stream passes.
        The data of an unnamed event is a Record. The event `reset` reports that the stream could not
        continue at its position, and `problem` that it ends; the data of both is a Problem. The
        default of `from` is `end`. Needs `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/after"
        - $ref: "#/components/parameters/partitions"
        - { name: Last-Event-ID, in: header, schema: { type: string }, description: The last `id` of an earlier stream. It overrides `after` and `from`. }
        - $ref: "#/components/parameters/exact"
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
        - $ref: "#/components/parameters/create"
        - { name: store, in: query, schema: { type: boolean, default: false }, description: "Whether the topic that `create` creates is a store." }
        - $ref: "#/components/parameters/idempotencyKey"
        - $ref: "#/components/parameters/ticketIsNew"
        - $ref: "#/components/parameters/handledBy"
        - $ref: "#/components/parameters/handlingWait"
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
        - $ref: "#/components/parameters/exact"
        - { name: wait, in: query, schema: { type: string, default: 0s }, description: "How long to wait for a record, at most `30s`. It excludes `until`." }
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
                  skipped: { type: array, items: { type: string }, description: "For each partition in which the page has passed undecodable batches, the first of them." }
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
        - $ref: "#/components/parameters/exact"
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
                  undecodable: { type: array, items: { type: string }, description: "For each partition in which the response has passed undecodable batches, the first of them." }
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
  /v1/topics/{topic}/queues:
    get:
      operationId: listQueues
      summary: List the queues of a topic
      description: >-
        Returns those that the caller may see.
      parameters:
        - $ref: "#/components/parameters/topic"
      responses:
        "200":
          description: The queues.
          content: { application/json: { schema: { type: object, required: [queues], properties: { queues: { type: array, items: { $ref: "#/components/schemas/Queue" } } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/queues/{queue}:
    put:
      operationId: declareQueue
      summary: Create a queue if it is missing
      description: >-
        An existing queue keeps its settings and its position, but another `order` or other `types` are a
        conflict, and so is a queue that was deleted. The default of `from` is `start`.
        Needs `join` on the queue, and `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
        - $ref: "#/components/parameters/from"
        - $ref: "#/components/parameters/create"
        - { name: store, in: query, schema: { type: boolean, default: false }, description: "Whether the topic that `create` creates is a store." }
      requestBody:
        content: { application/json: { schema: { $ref: "#/components/schemas/QueueSettings" } } }
      responses:
        "200":
          description: The queue already existed.
          content: { application/json: { schema: { $ref: "#/components/schemas/Queue" } } }
        "201":
          description: The queue is new.
          content: { application/json: { schema: { $ref: "#/components/schemas/Queue" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: describeQueue
      summary: Describe a queue
      description: >-
        Needs `join` or `inspect` on the queue.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
      responses:
        "200":
          description: The queue and its figures.
          content: { application/json: { schema: { $ref: "#/components/schemas/Queue" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteQueue
      summary: Delete a queue
      description: >-
        The records stay in the topic. Needs `forget` on the queue.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
      responses:
        "204": { description: The queue is deleted. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/queues/{queue}/wait:
    post:
      operationId: waitForQueue
      summary: Wait until a queue has ready records
      description: >-
        It locks nothing. Needs `join` on the queue, and `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
      requestBody:
        content: { application/json: { schema: { type: object, additionalProperties: false, properties: { wait: { $ref: "#/components/schemas/Wait" } } } } }
      responses:
        "200":
          description: Whether a record was ready in time.
          content: { application/json: { schema: { type: object, required: [is_ready], properties: { is_ready: { type: boolean } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/queues/{queue}/receive:
    post:
      operationId: receiveFromQueue
      summary: Lock and return ready records
      description: >-
        Needs `join` on the queue, and `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
        - $ref: "#/components/parameters/exact"
      requestBody:
        content: { application/json: { schema: { $ref: "#/components/schemas/Receive" } } }
      responses:
        "200":
          description: Up to `max` records of one partition. The list is empty if none was ready in time.
          content: { application/json: { schema: { $ref: "#/components/schemas/Deliveries" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/queues/{queue}/settle:
    post:
      operationId: settle
      summary: Apply verdicts to locked records
      description: >-
        Each verdict succeeds or fails by itself. Needs `join` on the queue, and `subscribe` on the topic.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
      requestBody:
        required: true
        content: { application/json: { schema: { type: array, maxItems: 1000, items: { $ref: "#/components/schemas/Verdict" } } } }
      responses:
        "200":
          description: One result for each verdict.
          content: { application/json: { schema: { type: object, required: [results], properties: { results: { type: array, items: { $ref: "#/components/schemas/Settled" } } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/queues/{queue}/handling:
    get:
      operationId: waitUntilHandled
      summary: Wait until a queue has settled an event
      description: >-
        Pass the Position of the event. The request can be repeated. Needs `publish` on the topic, or
        `join` or `inspect` on the queue.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/queue"
        - { name: partition, in: query, required: true, schema: { $ref: "#/components/schemas/Partition" }, example: 0 }
        - { name: offset, in: query, required: true, schema: { type: integer, format: int64, minimum: 0 }, example: 0 }
        - { name: wait, in: query, schema: { $ref: "#/components/schemas/Wait" } }
      responses:
        "200":
          description: What the queue has done with the event so far.
          content: { application/json: { schema: { type: object, required: [handling], properties: { handling: { enum: [handled, not_handled, pending, unknown] } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/delayed/{ticket}:
    delete:
      operationId: cancel
      summary: Cancel a delayed event
      description: >-
        The status is 409 if it is too late: the event may be delivered, or has been, unless it was cancelled before.
        It is 400 for a damaged ticket, and for one that names an alias, whose cancellation is not final.
        Needs `publish` on its topic, and is safe to repeat.
      parameters:
        - { name: ticket, in: path, required: true, schema: { type: string } }
      responses:
        "204": { description: No queue will deliver an event with this ticket. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/topics/{topic}/streams/{stream}:
    post:
      operationId: appendToStream
      summary: Append 1 to 1,000 events, all or none
      description: >-
        If the stream is not as expected, the status is 409, and `fields.actual` is its head. If it has all
        ids of the events, the append succeeds as a duplicate. Needs `publish` on the store.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/stream"
        - $ref: "#/components/parameters/encode"
        - $ref: "#/components/parameters/create"
        - { name: retention, in: query, schema: { type: string }, description: "The retention time of the store that `create` creates. By default it is unlimited." }
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/Append" } } }
      responses:
        "200":
          description: The events are stored. The position is that of the first.
          content: { application/json: { schema: { $ref: "#/components/schemas/Position" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: readStream
      summary: Read one page of a stream
      description: >-
        It sees every acknowledged append. Needs `subscribe` on the store.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/stream"
        - { name: from, in: query, schema: { type: string, default: "1" }, description: "The first revision, or `last` for only the last event." }
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/exact"
      responses:
        "200":
          description: Up to `limit` events or 4 MiB.
          content: { application/json: { schema: { $ref: "#/components/schemas/StreamPage" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    delete:
      operationId: deleteStream
      summary: End a stream
      description: >-
        Later requests for it get 410. Its events stay in the topic. Needs `delete` on the store.
      parameters:
        - $ref: "#/components/parameters/topic"
        - $ref: "#/components/parameters/stream"
        - { name: expected, in: query, schema: { type: string, default: exists }, description: "The head, `exists`, `no-stream` or `any`." }
      responses:
        "204": { description: The stream is deleted. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}:
    put:
      operationId: applyFlow
      summary: Store a definition
      description: >-
        Running instances keep their version. Needs `create`, `publish`, `subscribe` and `join` on `flow.NAME.*`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - { name: if_missing, in: query, schema: { type: boolean, default: false }, description: Whether a flow that has a definition keeps it. }
      requestBody:
        required: true
        content:
          application/yaml: { schema: { type: object } }
          application/json: { schema: { type: object }, example: { flow: trip, steps: [{ id: hotel, action: book_hotel }] } }
      responses:
        "200":
          description: The definition is unchanged.
          content: { application/json: { schema: { $ref: "#/components/schemas/Applied" } } }
        "201":
          description: The version is new.
          content: { application/json: { schema: { $ref: "#/components/schemas/Applied" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: describeFlow
      summary: Read the latest definition
      description: >-
        Needs `subscribe` on `flow.NAME.definition`.
      parameters:
        - $ref: "#/components/parameters/flow"
      responses:
        "200":
          description: The definition, and the actions of all versions.
          content: { application/json: { schema: { type: object, required: [version, definition, actions], properties: { version: { type: integer }, definition: { type: object }, actions: { type: array, items: { type: string } } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/instances:
    post:
      operationId: startInstance
      summary: Start an instance
      description: >-
        The same key returns the same id, or 409 if the input differs. Needs `request` on `flow.NAME.events/start`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        content: { application/json: { schema: { $ref: "#/components/schemas/Start" } } }
      responses:
        "200":
          description: The instance exists.
          content: { application/json: { schema: { $ref: "#/components/schemas/Sent" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
    get:
      operationId: listInstances
      summary: List instances, the most recently started first
      description: >-
        Needs `subscribe` on `flow.NAME.events`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/state"
        - $ref: "#/components/parameters/step"
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/tenant"
        - $ref: "#/components/parameters/older"
        - $ref: "#/components/parameters/unfinished"
        - $ref: "#/components/parameters/overdue"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/limit"
      responses:
        "200":
          description: Exactly `limit` instances, unless the list ends.
          content: { application/json: { schema: { $ref: "#/components/schemas/Listing" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/counts:
    get:
      operationId: countInstances
      summary: Count instances
      description: >-
        Needs `subscribe` on `flow.NAME.events`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/state"
        - $ref: "#/components/parameters/step"
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/tenant"
        - $ref: "#/components/parameters/older"
        - $ref: "#/components/parameters/unfinished"
        - $ref: "#/components/parameters/overdue"
      responses:
        "200":
          description: The numbers of the instances that match.
          content: { application/json: { schema: { $ref: "#/components/schemas/Counts" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/bulk/{verb}:
    post:
      operationId: sendVerbToAll
      summary: Send a verb to one page of the unfinished instances that match
      description: >-
        At least one filter is required. Needs the permissions of a list and of the verb.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/verb"
        - $ref: "#/components/parameters/state"
        - $ref: "#/components/parameters/step"
        - $ref: "#/components/parameters/prefix"
        - $ref: "#/components/parameters/tenant"
        - $ref: "#/components/parameters/older"
        - $ref: "#/components/parameters/unfinished"
        - $ref: "#/components/parameters/overdue"
        - $ref: "#/components/parameters/cursor"
        - $ref: "#/components/parameters/limit"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        content: { application/json: { schema: { $ref: "#/components/schemas/VerbArguments" } } }
      responses:
        "200":
          description: The result for each instance. Check `failed`.
          content: { application/json: { schema: { $ref: "#/components/schemas/Bulk" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/instances/{key}:
    get:
      operationId: getInstance
      summary: Describe an instance
      description: >-
        Needs `subscribe` on `flow.NAME.*`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/instance"
      responses:
        "200":
          description: Its state, its history, and what it waits for.
          content: { application/json: { schema: { $ref: "#/components/schemas/Instance" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/instances/{key}/status:
    get:
      operationId: getStatus
      summary: Read the state of an instance, or wait for its end
      description: >-
        Needs `subscribe` on `flow.NAME.events`, or to be the starter of the instance.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/instance"
        - { name: wait, in: query, schema: { $ref: "#/components/schemas/Wait" } }
      responses:
        "200":
          description: The status once `is_active` is false, or after `wait`.
          content: { application/json: { schema: { $ref: "#/components/schemas/Status" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/instances/{key}/{verb}:
    post:
      operationId: sendVerb
      summary: Send a signal or an operator's command
      description: >-
        The status is 409 if the instance's state does not allow it. Needs `request` on `flow.NAME.events/VERB`,
        or for a signal on `flow.NAME.events/signal.SIGNAL`.
      parameters:
        - $ref: "#/components/parameters/flow"
        - $ref: "#/components/parameters/instance"
        - $ref: "#/components/parameters/verb"
        - $ref: "#/components/parameters/idempotencyKey"
      requestBody:
        content: { application/json: { schema: { $ref: "#/components/schemas/VerbArguments" } } }
      responses:
        "200":
          description: The request is stored.
          content: { application/json: { schema: { $ref: "#/components/schemas/Sent" } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/wait:
    post:
      operationId: waitForTasks
      summary: Wait until a task, a request or a timer is ready
      description: >-
        It locks nothing. Needs the permissions of `tasks`.
      parameters:
        - $ref: "#/components/parameters/flow"
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/Poll" } } }
      responses:
        "200":
          description: Whether one was ready in time.
          content: { application/json: { schema: { type: object, required: [is_ready], properties: { is_ready: { type: boolean } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/tasks:
    post:
      operationId: receiveTasks
      summary: Answer requests, run the due timers, and lock and return tasks
      description: >-
        Needs `subscribe` and `join` on `flow.NAME.*`, and `publish` on `flow.NAME.events`.
      parameters:
        - $ref: "#/components/parameters/flow"
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/Poll" } } }
      responses:
        "200":
          description: Up to `max` tasks, and at most 64. `error` says why another task has to wait.
          content: { application/json: { schema: { type: object, required: [tasks], properties: { tasks: { type: array, items: { $ref: "#/components/schemas/Task" } }, error: { $ref: "#/components/schemas/Problem" } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/flows/{flow}/results:
    post:
      operationId: reportResult
      summary: Store the result of a task, or renew or defer it
      description: >-
        A result can be repeated, and is accepted after the lock has ended. Needs the permissions of `tasks`.
      parameters:
        - $ref: "#/components/parameters/flow"
      requestBody:
        required: true
        content: { application/json: { schema: { $ref: "#/components/schemas/Result" } } }
      responses:
        "204": { description: It is stored. }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
  /v1/node:
    get:
      operationId: describeNode
      summary: Describe the node that responds
      description: Any login may call it.
      parameters: []
      responses:
        "200":
          description: Whether the node is `quipu dev`.
          content: { application/json: { schema: { type: object, required: [is_dev], properties: { is_dev: { type: boolean } } } } }
        4XX: { $ref: "#/components/responses/Problem" }
        5XX: { $ref: "#/components/responses/Problem" }
components:
  securitySchemes:
    bearer: { type: http, scheme: bearer, description: An API token or a JWT. }
  parameters:
    topic: { name: topic, in: path, required: true, schema: { $ref: "#/components/schemas/TopicName" }, example: fees }
    group: { name: group, in: path, required: true, schema: { type: string, minLength: 1 }, example: sms }
    queue: { name: queue, in: path, required: true, schema: { type: string, minLength: 1 }, example: billing }
    stream: { name: stream, in: path, required: true, schema: { type: string, minLength: 1, maxLength: 200 }, example: P-1 }
    flow: { name: flow, in: path, required: true, schema: { type: string, minLength: 1 }, example: trip }
    instance: { name: key, in: path, required: true, schema: { type: string, minLength: 1, maxLength: 200 }, example: T-1 }
    verb: { name: verb, in: path, required: true, schema: { enum: [signal, cancel, retry, skip, undo, terminate] } }
    state: { name: state, in: query, schema: { $ref: "#/components/schemas/FlowState" } }
    step: { name: step, in: query, schema: { type: string, minLength: 1 }, description: The id of a current step. }
    prefix: { name: prefix, in: query, schema: { type: string, minLength: 1 }, description: The start of the key. }
    tenant: { name: tenant, in: query, schema: { type: string, minLength: 1 } }
    older: { name: older, in: query, schema: { type: string }, example: 1h, description: The minimum time since the start. }
    unfinished: { name: unfinished, in: query, schema: { type: boolean, default: false } }
    overdue: { name: overdue, in: query, schema: { type: boolean, default: false }, description: Only instances whose next event is more than 5 minutes late. }
    cursor: { name: cursor, in: query, schema: { type: string }, description: The `cursor` of the previous page. Keep the other parameters. }
    idempotencyKey: { name: Idempotency-Key, in: header, schema: { type: string, minLength: 1, maxLength: 200 }, description: A repeated request has no second effect. Only stores and flows accept it. }
    create: { name: create, in: query, schema: { type: boolean, default: false }, description: "Whether a missing topic is created, which needs `create` on it." }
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
    exact: { name: exact, in: query, schema: { type: boolean, default: false }, description: "Whether a JSON `value` is a string too, so that it keeps every byte." }
    ticketIsNew: { name: Delay-Ticket-Is-New, in: header, schema: { type: boolean }, description: "Nobody can have cancelled the ticket yet, so the event may go to a partition that was added to the topic." }
    handledBy: { name: handled_by, in: query, schema: { type: string }, description: Respond when this queue has settled the event. }
    handlingWait: { name: wait, in: query, schema: { type: string }, description: "How long to wait with `handled_by`: by default `10s`, at most `30s`. With `0s`, `handling` is always `pending`." }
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
        ticket: { type: [string, "null"], description: "Of a delayed event: it cancels the event. With `after` or `at`, it is null if a store already had the event." }
        handling: { enum: [handled, not_handled, pending, unknown], description: With `handled_by`. }
        is_duplicate: { type: boolean, description: "For a store: whether it already had the event." }
        first_revision: { type: integer, format: int64, description: Of an append. }
        last_revision: { type: integer, format: int64, description: Of an append. }
    Append:
      type: object
      required: [expected, events]
      additionalProperties: false
      properties:
        expected: { oneOf: [{ type: integer, minimum: 0 }, { enum: [any, no-stream, exists] }], description: "The stream's head, which is 0 if it has no events." }
        events: { type: array, minItems: 1, maxItems: 1000, items: { $ref: "#/components/schemas/NewRecord" }, description: Each has only `value` and `headers`. }
    StreamPage:
      type: object
      required: [events, head, has_more]
      properties:
        events: { type: array, items: { $ref: "#/components/schemas/Record" } }
        head: { type: integer, format: int64, description: 0 if the stream does not exist. }
        has_more: { type: boolean }
    Applied:
      type: object
      required: [flow, version, is_new, warnings]
      properties:
        flow: { type: string }
        version: { type: integer }
        is_new: { type: boolean }
        warnings: { type: array, items: { type: string } }
    Start:
      type: object
      additionalProperties: false
      properties:
        input: { default: {}, description: Up to 64 KiB. }
        key: { type: string, description: "By default the `Idempotency-Key`, or else a new UUID." }
        tenant: { type: string }
    FlowState: { enum: [PENDING, RUNNING, STOPPING, PAUSED, COMPLETED, COMPENSATING, COMPENSATED, COMPENSATION_FAILED, FAILED, TERMINATED, REJECTED] }
    Sent:
      type: object
      required: [id, state, is_duplicate]
      properties:
        id: { type: string }
        key: { type: string, description: Of a start. }
        state: { oneOf: [{ $ref: "#/components/schemas/FlowState" }, { type: "null" }], description: "The state afterwards, or null if a worker will answer the request." }
        is_duplicate: { type: boolean }
    Status:
      type: object
      required: [id, key, state, version, revision, is_overdue, is_active]
      properties:
        id: { type: string }
        key: { type: string }
        state: { $ref: "#/components/schemas/FlowState" }
        version: { type: integer }
        step: { type: [string, "null"] }
        revision: { type: integer, format: int64 }
        due: { type: [integer, "null"], format: int64, description: "When its next event is due, in milliseconds since 1970." }
        is_overdue: { type: boolean }
        is_active: { type: boolean, description: "False if it has ended, or waits for an operator." }
    Listing:
      type: object
      required: [instances, cursor]
      properties:
        instances: { type: array, items: { $ref: "#/components/schemas/Instance" } }
        cursor: { type: [string, "null"], description: It is null on the last page. }
    Counts:
      type: object
      required: [total, overdue, groups]
      properties:
        total: { type: integer }
        overdue: { type: integer }
        groups: { type: array, items: { type: object, required: [state, version, count] }, description: "The numbers by state, step and version." }
    Bulk:
      type: object
      required: [sent, skipped, failed, cursor]
      properties:
        sent: { type: array, items: { $ref: "#/components/schemas/Sent" } }
        skipped: { type: integer, description: The number of instances that no longer matched. }
        failed: { type: array, items: { type: object, required: [id, error] } }
        cursor: { type: [string, "null"], description: It is null on the last page. }
    Instance:
      type: object
      description: It has all fields of `quipu flow get -o json`, or in a list those of `quipu flow list -o json`.
      required: [id, key, version, state]
      properties:
        id: { type: string }
        key: { type: string }
        version: { type: integer }
        state: { $ref: "#/components/schemas/FlowState" }
    VerbArguments:
      type: object
      additionalProperties: false
      properties:
        name: { type: string, description: Of a signal. }
        data: { description: Of a signal. }
        reason: { type: string, description: For `cancel` and `terminate`. }
        output: { description: "For `skip`: the output of the paused step. Without it, a `continue` step counts as having had no effect." }
    Poll:
      type: object
      required: [actions]
      additionalProperties: false
      properties:
        actions: { type: array, items: { type: string }, description: The actions and compensations that the caller runs. }
        max: { type: integer, minimum: 1, maximum: 1000, default: 1 }
        wait: { $ref: "#/components/schemas/Wait" }
    Task:
      type: object
      required: [id, revision, instance, step, action, attempt, timeout_ms, effect_key, input, outputs, receipt, lock_ms]
      properties:
        id: { type: string }
        revision: { type: integer, format: int64, description: Of the task in the history of its instance. }
        instance: { type: string }
        tenant: { type: [string, "null"] }
        correlation_id: { type: string }
        traceparent: { type: [string, "null"], description: Of the start of the instance. }
        tracestate: { type: [string, "null"] }
        step: { type: string }
        action: { type: string }
        attempt: { type: integer, description: Counts from 1. }
        timeout_ms: { type: integer, description: "After this time, the caller reports `failed`." }
        effect_key: { type: string, description: The same in each attempt. }
        input: {}
        item: { type: [object, "null"], description: "In a step with `for_each`: the `index` and the `value` of the item." }
        outputs: { type: object, description: "Those of the earlier steps, by their ids." }
        signal_steps: { type: array, items: { type: string }, description: The steps whose output is the data of a signal. }
        undo: { type: [object, "null"], description: "For a compensation: the `effect_key` and the `output` of its step." }
        receipt: { type: string }
        lock_ms: { type: integer, description: How long the lock lasts unless it is renewed. }
    Result:
      type: object
      required: [receipt, result]
      additionalProperties: false
      properties:
        receipt: { type: string }
        result: { enum: [succeeded, failed, unknown, rejected, renew, defer], description: "Only `rejected` and `defer` mean that the action had no effect. `unknown` is another name for `failed`." }
        output: { description: "For `succeeded`, up to 64 KiB. One that cannot be stored counts as a final `failed`." }
        error: { type: string, description: Required for `failed` and `rejected`. }
        is_final: { type: boolean, description: "For `failed`: the step gets no further attempt." }
        pause: { type: string, description: "For `defer`, by default `1s`. For `failed`, it replaces the pause before the next attempt." }
    QueueSettings:
      type: object
      additionalProperties: false
      properties:
        lock: { type: string, default: 30s }
        max-deliveries: { type: [integer, string], default: 5, description: 1 to 1000 or `unlimited`. }
        first-pause: { type: string, default: 1s }
        longest-pause: { type: string, default: 1m }
        order: { enum: [none, key], default: none }
        types: { type: [array, string], items: { type: string }, description: The values of `ce_type` to deliver. }
        dead-letters: { type: string, default: "{topic}.dlq" }
    Queue:
      type: object
      description: A response to GET has all fields of `quipu queue describe -o json`.
      required: [queue, topic, settings]
      properties:
        queue: { type: string }
        topic: { type: string }
        settings: { $ref: "#/components/schemas/QueueSettings" }
        warnings: { type: array, items: { type: string }, description: "In a response to PUT: each given setting that the existing queue does not have." }
        unsettled: { type: integer }
    Wait: { type: string, default: 0s, description: "How long to wait for a record, at most `30s`." }
    Receive:
      type: object
      additionalProperties: false
      properties:
        max: { type: integer, minimum: 1, maximum: 1000, default: 1 }
        wait: { $ref: "#/components/schemas/Wait" }
    Deliveries:
      type: object
      required: [records]
      properties:
        records:
          type: array
          items:
            allOf:
              - $ref: "#/components/schemas/Record"
              - type: object
                required: [receipt, deliveries, alone, last, lock_ms]
                properties:
                  receipt: { type: string }
                  deliveries: { type: integer, description: Counts from 1. }
                  alone: { type: boolean, description: The record may have crashed earlier receivers. }
                  last: { type: boolean, description: "If this delivery fails, the record becomes a dead letter." }
                  lock_ms: { type: integer, description: How long the lock lasts unless it is renewed. }
        error: { $ref: "#/components/schemas/Problem", description: Why a dead letter could not be stored. }
    Verdict:
      type: object
      required: [receipt, verdict]
      additionalProperties: false
      properties:
        receipt: { type: string }
        verdict: { enum: [ack, nack, defer, renew, reject] }
        pause: { type: string, description: "For `nack` and `defer`, such as `10s`." }
        error: { type: string, description: For the dead letter. }
        error_type: { type: string, default: http }
        metadata: { type: object, maxProperties: 32, additionalProperties: { type: string } }
    Settled:
      type: object
      description: It has one of the two fields.
      properties:
        outcome: { enum: [done, already_settled, dead_letter] }
        error: { $ref: "#/components/schemas/Problem" }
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
        revision: { type: integer, format: int64, description: The position of an event in its stream. }
        author: { type: string, description: The verified principal that appended an event to its stream. }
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
