openapi: 3.0.3
info:
  title: Callboard, plain HTTP API
  version: "1"
  description: >
    Reads and writes keys with plain HTTP requests, and checks the health of a member. docs/plain-http-reference.md
    explains the API with examples. This file does not cover the other HTTP APIs: see proto/rpc.proto for v3 over
    JSON, and docs/v2-api.md for v2. Every path responds with 403 to a cross-origin request that `cors` does not allow.
servers:
  - url: http://127.0.0.1:2379
security:
  - {}
  - token: []
  - password: []
paths:
  /kv/{key}:
    parameters:
      - name: key
        in: path
        required: true
        description: The key without its first slash, percent-encoded. Slashes need not be encoded.
        schema: { type: string }
    get: &get
      summary: Reads a key, lists keys with `prefix`, or waits for changes with `wait` or as an event stream.
      parameters:
        - { $ref: "#/components/parameters/prefix" }
        - { name: rev, in: query, description: Reads the state at this revision., schema: { type: integer, format: int64, minimum: 0 } }
        - { name: serializable, in: query, allowEmptyValue: true, description: "Reads from this member without asking the cluster. The result may be out of date.", schema: { type: boolean } }
        - { $ref: "#/components/parameters/max_stale" }
        - name: limit
          in: query
          description: >
            The maximum number of keys on one page of a listing (1000 by default) or in a polled folder (10000 by
            default). A poll for changes returns all waiting revisions up to this number of events, instead of one.
          schema: { type: integer, minimum: 1, maximum: 10000 }
        - { name: after, in: query, description: Lists only the keys after this one., schema: { type: string } }
        - { name: keys_only, in: query, allowEmptyValue: true, description: Lists the keys without their values., schema: { type: boolean } }
        - { name: folders, in: query, allowEmptyValue: true, description: "Lists what is directly below a folder.", schema: { type: boolean } }
        - { name: contains, in: query, description: "Lists only keys that contain this text. Needs `prefix` and `keys_only`.", schema: { type: string } }
        - { name: preview, in: query, description: "Adds this many bytes of each value to a `folders` listing.", schema: { type: integer, minimum: 1, maximum: 256 } }
        - { name: ttl, in: query, allowEmptyValue: true, description: "Adds the remaining TTL of keys that have one.", schema: { type: boolean } }
        - { name: values, in: query, description: "The encoding of values in lists and events.", schema: { type: string, enum: [base64, text], default: base64 } }
        - name: wait
          in: query
          allowEmptyValue: true
          description: >
            Waits for the next change. With `If-None-Match`, waits until the key's entity tag differs; the tag `"0"`
            stands for a key that does not exist. With `prefix` too, returns the list once the folder's tag differs;
            `"0"` matches no folder.
          schema: { type: boolean }
        - { $ref: "#/components/parameters/timeout" }
        - { name: since, in: query, description: Returns changes after this revision., schema: { type: integer, format: int64, minimum: 0 } }
        - { name: list, in: query, allowEmptyValue: true, description: "Begins an event stream with the existing keys.", schema: { type: boolean } }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - name: Last-Event-ID
          in: header
          description: >
            Continues an event stream after this revision. If the changes since then have been compacted, the stream
            begins with the event `reset` and all existing keys.
          schema: { type: string }
      responses:
        "200":
          description: The value, a list of keys, or changes.
          headers:
            ETag: { description: "The revision that last changed the key, in quotes, or the opaque tag of a polled folder.", schema: { type: string } }
            Callboard-Stale: &stale { description: "With `max_stale`, the seconds since this member last knew that it was current. Absent if it is current.", schema: { type: integer } }
            Callboard-Revision: { description: "The current revision of the store. For changes, that of the last one.", schema: { type: integer, format: int64 } }
            Callboard-Create-Revision: { schema: { type: integer, format: int64 } }
            Callboard-Version: { schema: { type: integer, format: int64 } }
            Callboard-Lease: { schema: { type: string } }
            Callboard-User: { description: "With `folders`, the authenticated user's name, percent-encoded.", schema: { type: string } }
            Callboard-Ttl: { description: "The remaining seconds, if requested with `ttl`.", schema: { type: integer, format: int64 } }
          content:
            application/octet-stream: { schema: { type: string, format: binary } }
            application/json:
              schema:
                oneOf:
                  - { $ref: "#/components/schemas/Listing" }
                  - { $ref: "#/components/schemas/Folder" }
                  - { $ref: "#/components/schemas/Changes" }
            text/event-stream: { schema: { type: string } }
        "204": { $ref: "#/components/responses/timedOut" }
        "304": { description: The key or the folder still matches `If-None-Match`., headers: { Callboard-Stale: *stale } }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "404": { $ref: "#/components/responses/rejected" }
        "410": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head: *get
    put: &put
      summary: Sets a key.
      parameters:
        - { name: lease, in: query, description: "Attaches the key to the lease with this decimal or hexadecimal ID. The key is deleted when the lease ends.", schema: { type: string } }
        - name: ttl
          in: query
          description: >
            Deletes the key after this time, given in seconds or with units. Repeating the request with the same value
            and TTL is a heartbeat, which restarts the time and changes nothing else.
          schema: { type: string, example: 10s }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
      requestBody:
        required: true
        content:
          application/octet-stream: { schema: { type: string, format: binary } }
      responses:
        "200":
          description: The value was changed, or the TTL was renewed.
          headers: &putHeaders
            ETag: { description: "The revision that last changed the key, in quotes.", schema: { type: string } }
            Callboard-Revision: { description: The current revision of the store., schema: { type: integer, format: int64 } }
            Callboard-Lease: { description: "With `ttl`, the key's lease.", schema: { type: string } }
            Callboard-Ttl: { description: "With `ttl`, the granted seconds.", schema: { type: integer, format: int64 } }
        "201": { description: The key was created., headers: *putHeaders }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "404": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "413": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
        "507": { $ref: "#/components/responses/rejected" }
    delete: &delete
      summary: Deletes a key, or all keys with a prefix.
      parameters:
        - { $ref: "#/components/parameters/prefix" }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
      responses:
        "200":
          description: The number of deleted keys with the prefix.
          content:
            application/json:
              schema:
                type: object
                properties:
                  revision: { type: integer, format: int64 }
                  deleted: { type: integer, format: int64 }
        "204": { description: The key was deleted. }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "404": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
  /kv:
    parameters:
      - name: key
        in: query
        description: "The key, percent-encoded. It may be omitted only with `prefix`, which then means all keys."
        schema: { type: string }
    get: *get
    head: *get
    put: *put
    delete: *delete
  /services:
    parameters:
      - { name: tag, in: query, description: "Selects the instances that have all of these tags.", schema: { type: array, items: { type: string } } }
      - { name: format, in: query, schema: { type: string, enum: [json, prometheus, traefik], default: json } }
      - { name: serializable, in: query, allowEmptyValue: true, description: "Reads this member's state, which may be stale.", schema: { type: boolean } }
      - { name: wait, in: query, allowEmptyValue: true, description: "Responds when the result has changed.", schema: { type: boolean } }
      - { name: timeout, in: query, description: "How long to wait: seconds or a duration, from 1s to 10m.", schema: { type: string } }
      - { name: since, in: query, description: "Changes after this revision end the wait.", schema: { type: integer, format: int64 } }
      - { name: If-None-Match, in: header, description: "The ETag of an earlier response.", schema: { type: string } }
      - { name: If-Match, in: header, description: "* or a strong ETag that the result must have.", schema: { type: string } }
      - { name: all, in: query, allowEmptyValue: true, description: "Includes drained instances. Only for format=json.", schema: { type: boolean } }
      - { name: service, in: query, description: "Selects these services.", explode: false, schema: { type: array, items: { type: string } } }
      - { $ref: "#/components/parameters/max_stale" }
    get: &services-operation
      summary: Lists the services with their instance counts, or the instances of one service. See service-discovery.md.
      responses:
        "200":
          description: The result in the requested format, with an ETag.
          headers: { Callboard-Stale: *stale }
          content: { application/json: { schema: {} } }
        "204": { description: "A wait without If-None-Match has timed out. Callboard-Revision is the next `since`." }
        "304": { description: "The result still matches If-None-Match." }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head: *services-operation
  /services/{name}:
    parameters:
      - { name: name, in: path, required: true, schema: { type: string } }
      - { $ref: "#/paths/~1services/parameters/0" }
      - { $ref: "#/paths/~1services/parameters/1" }
      - { $ref: "#/paths/~1services/parameters/2" }
      - { $ref: "#/paths/~1services/parameters/3" }
      - { $ref: "#/paths/~1services/parameters/4" }
      - { $ref: "#/paths/~1services/parameters/5" }
      - { $ref: "#/paths/~1services/parameters/6" }
      - { $ref: "#/paths/~1services/parameters/7" }
      - { $ref: "#/paths/~1services/parameters/8" }
      - { $ref: "#/components/parameters/max_stale" }
    get: *services-operation
    head: *services-operation
  /cluster:
    get:
      summary: The state of all members, as this one finds it, and the problems with the commands that solve them.
      responses:
        "200":
          description: The fields are those of `callboard status -w json`, with `member_id` and the `problems` of `callboard doctor -w json`.
          content: { application/json: { schema: { type: object } } }
        "401": { $ref: "#/components/responses/rejected" }
  /clients:
    get:
      summary: The clients of all members and their load during the last minute. Needs root.
      parameters:
        - { name: sort, in: query, schema: { type: string, enum: [load, requests, bytes, connections, watches, rejections, queued], default: load } }
        - &reportLimit { name: limit, in: query, description: The maximum number of rows., schema: { type: integer, minimum: 1, maximum: 10000, default: 100 } }
        - &reportAfter { name: after, in: query, description: The `next` of the previous page., schema: { type: string } }
      responses:
        "200":
          description: One page of the clients.
          content:
            application/json:
              schema:
                type: object
                properties:
                  clients:
                    type: array
                    items:
                      type: object
                      properties:
                        user: { type: string, description: Empty without authentication. }
                        address: { type: string }
                        agent: { type: string }
                        forwarded_for: { type: string, description: The unverified `X-Forwarded-For` header. }
                        members: { type: array, items: { type: string } }
                        connections: { type: integer }
                        watches: { type: integer }
                        requests: { type: integer, description: The total since the client appeared. }
                        requests_per_second: { type: number }
                        received_bytes_per_second: { type: number }
                        sent_bytes_per_second: { type: number }
                        rejections_per_second: { type: number }
                        queued_reads_per_second: { type: number }
                  total: { type: integer, description: The number of rows on all pages. }
                  next: { type: string, nullable: true }
                  unavailable: &unavailable
                    type: array
                    description: >-
                      The members whose part is missing or, for watchers at a `revision`, may be incomplete.
                      If `error` begins with `it has restarted`, the member
                      has listed the watchers that it knows. Ignore such an entry if `total` is the number that you expect.
                    items: { type: object, properties: { member: { type: string }, error: { type: string } } }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /usage:
    get:
      summary: The keys, the size, the history and the recent writes of each prefix. Needs root.
      parameters:
        - { name: prefix, in: query, description: Counts only the keys with this prefix., schema: { type: string } }
        - { name: depth, in: query, description: The number of segments after `prefix` to group by., schema: { type: integer, minimum: 1, maximum: 256, default: 2 } }
        - { name: sort, in: query, schema: { type: string, enum: [writes, size, keys, history], default: writes } }
        - *reportLimit
        - *reportAfter
      responses:
        "200":
          description: One page of the prefixes, from this member's data. Keys and prefixes are percent-encoded.
          content:
            application/json:
              schema:
                type: object
                properties:
                  revision: { type: integer, format: int64 }
                  sum: &prefixUsage
                    type: object
                    properties:
                      prefix: { type: string }
                      keys: { type: integer }
                      bytes: { type: integer }
                      history_bytes: { type: integer }
                      writes_per_second: { type: number }
                  prefixes: { type: array, items: *prefixUsage }
                  total: { type: integer, description: The number of rows on all pages. }
                  next: { type: string, nullable: true }
                  most_rewritten:
                    type: array
                    items:
                      type: object
                      properties:
                        key: { type: string }
                        writes: { type: integer, description: In the retained history. }
                        history_bytes: { type: integer }
                        writes_per_second: { type: number }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /watchers:
    get:
      summary: The watches and long polls on all members, and whether they have been sent their changes. Needs root.
      parameters:
        - { name: prefix, in: query, description: Selects the watchers of any key with this prefix., schema: { type: string } }
        - { name: key, in: query, description: "Selects the watchers of one key, instead of `prefix`.", schema: { type: string } }
        - { name: revision, in: query, description: Ignores later changes. The default is the current revision., schema: { type: integer, format: int64 } }
        - { name: changed_after, in: query, description: Selects only watchers whose keys have changed after this revision., schema: { type: integer, format: int64 } }
        - { name: disconnected_within, in: query, description: "Includes watches that ended with unsent changes within this time, such as `30s`, for up to 3 minutes.", schema: { type: string } }
        - *reportLimit
        - *reportAfter
      responses:
        "200":
          description: One page of the watchers. Those that are behind come first.
          content:
            application/json:
              schema:
                type: object
                properties:
                  revision: { type: integer, format: int64, description: Lower than requested if this member has not reached that revision. }
                  watchers:
                    type: array
                    items:
                      type: object
                      properties:
                        member: { type: string }
                        id: { type: integer }
                        user: { type: string }
                        address: { type: string }
                        agent: { type: string }
                        forwarded_for: { type: string }
                        api: { type: string, enum: [grpc, gateway, kv, v2, services] }
                        long_poll: { type: boolean }
                        key: { type: string, description: Percent-encoded. }
                        range_end: { type: string, description: Percent-encoded. Empty for a single key. }
                        age_seconds: { type: number }
                        state: { type: string, enum: [open, between_polls, disconnected, ahead] }
                        absent_seconds: { type: number, nullable: true }
                        sent_revision: { type: integer, format: int64, description: "The last change that was written to the connection, or the revision after which the watcher started." }
                        behind: { type: boolean }
                  total: { type: integer, description: The number of rows on all pages. }
                  behind: { type: integer }
                  next: { type: string, nullable: true }
                  unavailable: *unavailable
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /version:
    get:
      summary: The version of etcd whose API is supported, and the version of Callboard.
      security: [{}]
      responses:
        "200":
          description: The versions.
          content:
            application/json:
              schema:
                type: object
                properties:
                  etcdserver: { type: string }
                  etcdcluster: { type: string }
                  storage: { type: string }
                  callboard: { type: string }
  /health:
    get:
      summary: Whether this member can process requests.
      security: [{}]
      parameters:
        - { name: exclude, in: query, description: An alarm to ignore., schema: { type: string, enum: [NOSPACE, CORRUPT] } }
        - { name: serializable, in: query, schema: { type: boolean } }
      responses:
        "200":
          description: The member is healthy.
          content: &healthContent
            text/plain:
              schema: { type: string, example: '{"health":"true","reason":""}' }
        "503": { description: The member is not healthy., content: *healthContent }
  /livez:
    get:
      summary: Whether this member is running correctly.
      security: [{}]
      parameters: &checkParameters
        - { name: verbose, in: query, allowEmptyValue: true, schema: { type: boolean } }
        - { name: exclude, in: query, description: A check to ignore., schema: { type: string } }
      responses: &checkResponses
        "200": { description: "`ok`, or with `verbose` a line for each check.", content: { text/plain: { schema: { type: string } } } }
        "503": { description: A line for each check., content: { text/plain: { schema: { type: string } } } }
  /readyz:
    get:
      summary: Whether this member is ready to receive requests.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /livez/{check}:
    parameters:
      - { name: check, in: path, required: true, schema: { type: string, enum: [serializable_read] } }
    get:
      summary: Runs a single liveness check.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /readyz/{check}:
    parameters:
      - name: check
        in: path
        required: true
        schema: { type: string, enum: [data_corruption, serializable_read, linearizable_read, non_learner, not_draining, disk] }
    get:
      summary: Runs a single readiness check.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /metrics:
    get:
      summary: The metrics in Prometheus' text format. With `metrics-auth`, only `root` may read them.
      responses:
        "200": { description: See docs/metrics.md., content: { text/plain: { schema: { type: string } } } }
        "401": { description: The caller is not `root`. }
  /config/local/log:
    put:
      summary: Changes this member's log level until it restarts. With authentication on, only `root` may do so.
      requestBody:
        required: true
        content:
          application/json:
            schema: { type: object, required: [Level], properties: { Level: { type: string } } }
            example: { Level: INFO }
      responses:
        "204": { description: The level was changed. }
        "400": { description: The body or the level is invalid. }
        "401": { description: The caller is not `root`. }
components:
  securitySchemes:
    token: { type: apiKey, in: header, name: Authorization }
    password: { type: http, scheme: basic }
  parameters:
    prefix:
      name: prefix
      in: query
      allowEmptyValue: true
      description: Applies the request to all keys that begin with `key`.
      schema: { type: boolean }
    max_stale:
      name: max_stale
      in: query
      description: Without a leader, accepts this member's own copy up to this age, in seconds or with units.
      schema: { type: string, example: 24h }
    timeout:
      name: timeout
      in: query
      description: The time limit of `wait`, in seconds or with units, from 1s to 10m.
      schema: { type: string, example: 30s }
  responses:
    timedOut:
      description: Nothing changed before the timeout.
      headers:
        Callboard-Revision: { description: "There are no changes up to this revision. Use it as `since` in the next request.", schema: { type: integer, format: int64 } }
        Callboard-Stale: *stale
        Callboard-Hint: { description: "Present if the key ends with a slash and does not exist, because `prefix` is then probably missing.", schema: { type: string } }
    rejected:
      description: The reason for the error.
      content:
        text/plain: { schema: { type: string } }
  schemas:
    KeyValue:
      type: object
      properties:
        key: { type: string, description: "The key, percent-encoded." }
        create_revision: { type: integer, format: int64 }
        mod_revision: { type: integer, format: int64 }
        version: { type: integer, format: int64 }
        lease: { type: string }
        ttl: { type: integer, format: int64, description: "The remaining seconds, if requested." }
        value: { type: string, description: "In base64, or as text with `values=text`." }
        value_base64: { type: string, format: byte, description: "With `values=text`, replaces `value` if that is not UTF-8." }
    Listing:
      type: object
      properties:
        revision: { type: integer, format: int64 }
        keys: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        next: { type: string, description: "The URL of the next page, if there is one." }
    Folder:
      type: object
      properties:
        revision: { type: integer, format: int64 }
        keys: { type: integer, description: The number of keys at any depth below the folder. }
        entries:
          type: array
          items:
            oneOf:
              - { type: object, required: [folder], properties: { folder: { type: string }, keys: { type: integer } } }
              - allOf:
                  - { $ref: "#/components/schemas/KeyValue" }
                  - { type: object, required: [size], properties: { size: { type: integer }, preview: { type: string, format: byte } } }
        next: { type: string, description: "The URL of the next page, if there is one." }
    Changes:
      type: object
      properties:
        revision: { type: integer, format: int64 }
        more: { type: boolean, description: "With `limit`, whether further changes are waiting." }
        events:
          type: array
          items:
            allOf:
              - { $ref: "#/components/schemas/KeyValue" }
              - { type: object, properties: { type: { type: string, enum: [put, delete] } } }
