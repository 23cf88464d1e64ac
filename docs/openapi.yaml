openapi: 3.0.3
info:
  title: Callboard, plain HTTP API
  version: "1"
  description: >
    Reads and writes keys with plain HTTP requests, and checks the health of a member. docs/plain-http-reference.md
    explains the API with examples. This file does not cover the other HTTP APIs: see proto/rpc.proto for v3 over
    JSON, and docs/api-coverage.md for v2. Every path responds with 403 to a cross-origin request that `cors` does not
    allow.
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
    get:
      operationId: getKey
      summary: Reads a value, or waits for it to change. In a generated client, use `listKeys` for JSON results.
      parameters: &readParameters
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
        - { name: history, in: query, allowEmptyValue: true, description: "Lists past changes, newest first.", schema: { type: boolean } }
        - { name: before, in: query, description: "With `history`, lists the changes before this revision. `next` adds a dot and a position within the revision.", schema: { type: string } }
        - { name: preview, in: query, description: "Adds this many bytes of each value to a `folders` listing.", schema: { type: integer, minimum: 1, maximum: 256 } }
        - { name: ttl, in: query, allowEmptyValue: true, description: "Adds the remaining TTL of keys that have one.", schema: { type: boolean } }
        - { name: values, in: query, description: "The encoding of values in lists and events; `base64` by default.", schema: { type: string, enum: [base64, text] } }
        - name: wait
          in: query
          allowEmptyValue: true
          description: >
            Waits for the next change. With `tag` or `If-None-Match`, waits until the key's entity tag differs; the tags `"0"`
            and `"0@REVISION"` stand for a key that does not exist. With `prefix` too, returns the list once the folder's tag differs;
            `"0"` matches no folder.
          schema: { type: boolean }
        - { name: tag, in: query, description: "With `wait`, the `ETag` of the last response, or 0 at first. It replaces `If-None-Match`.", schema: { type: string } }
        - { name: etag, in: query, description: "The same as `tag`, under the name that `/services` has too.", schema: { type: string } }
        - { $ref: "#/components/parameters/watcher" }
        - { $ref: "#/components/parameters/rejected" }
        - { $ref: "#/components/parameters/stopped" }
        - { $ref: "#/components/parameters/timeout" }
        - { name: since, in: query, description: "Returns changes after this revision. The status is 410 if it has been compacted, or is newer than the store.", schema: { type: integer, format: int64, minimum: 0 } }
        - { name: list, in: query, allowEmptyValue: true, description: "Begins an event stream with the existing keys.", schema: { type: boolean } }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - name: Last-Event-ID
          in: header
          description: >
            Continues an event stream after this revision. If it has been compacted, or is newer than the store, the stream
            begins with the event `reset` and all existing keys.
          schema: { type: string }
      responses:
        "200":
          description: The value, a list of keys, or changes.
          headers: &readHeaders
            ETag: { description: "The revision that last changed the key, in quotes, or the opaque tag of a polled folder or missing key.", schema: { type: string } }
            Callboard-Stale: &stale { description: "With `max_stale`, the seconds since this member last knew that it was current. Absent if it is current.", schema: { type: integer } }
            Callboard-Revision: { description: "The current revision of the store. For changes, that of the last one.", schema: { type: integer, format: int64 } }
            Callboard-Create-Revision: { schema: { type: integer, format: int64 } }
            Callboard-Version: { schema: { type: integer, format: int64 } }
            Callboard-Lease: { schema: { type: string } }
            Callboard-User: { description: "With `folders`, the authenticated user's name, percent-encoded.", schema: { type: string } }
            Callboard-Ttl: { description: "The remaining seconds, if requested with `ttl`.", schema: { type: integer, format: int64 } }
          content:
            application/octet-stream: { schema: { type: string, format: binary } }
            application/json: &readJson
              schema:
                oneOf:
                  - { $ref: "#/components/schemas/Listing" }
                  - { $ref: "#/components/schemas/Folder" }
                  - { $ref: "#/components/schemas/Changes" }
                  - { $ref: "#/components/schemas/History" }
            text/event-stream: { schema: { type: string } }
        "204": { $ref: "#/components/responses/timedOut" }
        "304": &notModified { description: The key or the folder still matches `If-None-Match`., headers: { Callboard-Stale: *stale } }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "404": { $ref: "#/components/responses/rejected" }
        "410": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head:
      operationId: headKey
      parameters: *readParameters
      responses: &headResponses
        "200": { description: The headers of the response to `GET`. }
        default: { description: The status of the response to `GET`. }
    put:
      operationId: putKey
      summary: Sets a key.
      parameters: &putParameters
        - { name: lease, in: query, description: "Attaches the key to the lease with this decimal or hexadecimal ID. The key is deleted when the lease ends.", schema: { type: string } }
        - name: ttl
          in: query
          description: >
            Deletes the key after this time, given in seconds or with units. Repeating the request with the same value
            and TTL is a heartbeat, which restarts the time and changes nothing else.
          schema: { type: string, example: 10s }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
      requestBody: &putBody
        required: true
        content:
          application/octet-stream: { schema: { type: string, format: binary } }
      responses: &putResponses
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
    patch:
      operationId: patchKeys
      summary: Changes several keys in one revision, or none. `key` is their folder, and ends with a slash.
      parameters: &patchParameters
        - { name: prefix, in: query, required: true, description: Must be true., schema: { type: boolean, default: true } }
      requestBody: &patchBody
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Patch" }
            example: { db/host: 10.0.0.8, db/port: 5433, old: null }
      responses: &patchResponses
        "200":
          description: All keys were changed.
          content: { application/json: { schema: { $ref: "#/components/schemas/Patched" } } }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "413": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
        "507": { $ref: "#/components/responses/rejected" }
    delete:
      operationId: deleteKey
      summary: Deletes a key, or all keys with a prefix.
      parameters: &deleteParameters
        - { $ref: "#/components/parameters/prefix" }
        - { name: unchanged_since, in: query, description: "With `prefix`, fails with 412 if any of the keys was written after this revision. Needs read permission too.", schema: { type: integer, format: int64 } }
        - { name: If-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
        - { name: If-None-Match, in: header, description: "Entity tags, or `*`.", schema: { type: string } }
      responses: &deleteResponses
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
    get:
      operationId: listKeys
      summary: Lists keys with `prefix`, or waits for changes with `wait` or as an event stream.
      parameters: *readParameters
      responses:
        "200":
          description: A list of keys, changes, or without `prefix` the value.
          headers: *readHeaders
          # Generators use the first type, so the order differs from that of getKey.
          content:
            application/json: *readJson
            application/octet-stream: { schema: { type: string, format: binary } }
            text/event-stream: { schema: { type: string } }
        "204": { $ref: "#/components/responses/timedOut" }
        "304": *notModified
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "404": { $ref: "#/components/responses/rejected" }
        "410": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head: { operationId: headKeyByQuery, parameters: *readParameters, responses: *headResponses }
    put: { operationId: putKeyByQuery, parameters: *putParameters, requestBody: *putBody, responses: *putResponses }
    patch: { operationId: patchKeysByQuery, parameters: *patchParameters, requestBody: *patchBody, responses: *patchResponses }
    delete: { operationId: deleteKeyByQuery, parameters: *deleteParameters, responses: *deleteResponses }
  /services:
    parameters:
      - { name: service, in: query, description: "Selects these services.", explode: false, schema: { type: array, items: { type: string } } }
    get:
      operationId: listServices
      summary: Lists the services with their instance counts. See service-discovery.md.
      parameters: &serviceParameters
        - { name: tag, in: query, description: "Selects the instances that have all of these tags.", schema: { type: array, items: { type: string } } }
        - { name: format, in: query, schema: { type: string, enum: [json, prometheus, traefik], default: json } }
        - { name: serializable, in: query, allowEmptyValue: true, description: "Reads this member's state, which may be stale.", schema: { type: boolean } }
        - { name: wait, in: query, allowEmptyValue: true, description: "Responds when the result has changed.", schema: { type: boolean } }
        - { name: timeout, in: query, description: "How long to wait: seconds or a duration, from 1s to 10m.", schema: { type: string } }
        - { name: etag, in: query, description: "The ETag of an earlier response. It replaces If-None-Match.", schema: { type: string } }
        - { name: since, in: query, description: "Changes after this revision end the wait.", schema: { type: integer, format: int64 } }
        - { $ref: "#/components/parameters/watcher" }
        - { $ref: "#/components/parameters/rejected" }
        - { $ref: "#/components/parameters/stopped" }
        - { name: If-None-Match, in: header, description: "The ETag of an earlier response.", schema: { type: string } }
        - { name: If-Match, in: header, description: "* or a strong ETag that the result must have.", schema: { type: string } }
        - { name: all, in: query, allowEmptyValue: true, description: "Includes drained instances. Only for format=json.", schema: { type: boolean } }
        - { $ref: "#/components/parameters/max_stale" }
      responses:
        "200":
          description: The result in the requested format, with an ETag.
          headers: { Callboard-Stale: *stale }
          content:
            application/json:
              schema:
                oneOf:
                  - { $ref: "#/components/schemas/ServiceList" }
                  - { $ref: "#/components/schemas/TraefikConfiguration" }
                  - { $ref: "#/components/schemas/PrometheusTargets" }
        "204": { $ref: "#/components/responses/timedOut" }
        "304": { description: "The result still matches If-None-Match." }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head: { operationId: headServices, parameters: *serviceParameters, responses: *headResponses }
  /services/{name}:
    parameters:
      - { name: name, in: path, required: true, schema: { type: string } }
    get:
      operationId: getService
      summary: Lists the instances of a service.
      parameters: *serviceParameters
      responses:
        "200":
          description: The result in the requested format, with an ETag.
          headers: { Callboard-Stale: *stale }
          content:
            application/json:
              schema:
                oneOf:
                  - { $ref: "#/components/schemas/InstanceList" }
                  - { $ref: "#/components/schemas/TraefikConfiguration" }
                  - { $ref: "#/components/schemas/PrometheusTargets" }
        "204": { $ref: "#/components/responses/timedOut" }
        "304": { description: "The result still matches If-None-Match." }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
        "412": { $ref: "#/components/responses/rejected" }
        "429": { $ref: "#/components/responses/rejected" }
        "503": { $ref: "#/components/responses/rejected" }
    head: { operationId: headService, parameters: *serviceParameters, responses: *headResponses }
  /cluster:
    get:
      operationId: getCluster
      summary: The state of all members, as this one finds it, and the problems with the commands that solve them.
      responses:
        "200":
          description: The fields are those of `callboard status -w json`, with `member_id` and the `problems` of `callboard doctor -w json`.
          content: { application/json: { schema: { $ref: "#/components/schemas/Cluster" } } }
        "401": { $ref: "#/components/responses/rejected" }
  /clients:
    get:
      operationId: listClients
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
                      If `restarted` is true, the member has listed the watchers that it knows, and `error` begins with
                      `it has restarted`. Ignore such an entry if `distinct` is the number that you expect.
                    items:
                      type: object
                      properties:
                        member: { type: string }
                        error: { type: string }
                        restarted: { type: boolean, description: Members of release 0.10.0 omit it. }
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /clients/certificates:
    get:
      operationId: getClientCertificates
      summary: The users that have presented a certificate to this member since its start, by CA. Needs root.
      responses:
        "200":
          description: All users with open connections, and at least the latest 2,048 others.
          content:
            application/json:
              schema:
                type: array
                items:
                  type: object
                  properties:
                    user: { type: string }
                    ca_key_id: { type: string, description: "The authority key identifier in hexadecimal, if the certificate has one." }
                    last_login_millis: { type: integer, format: int64, description: "The Unix time of the latest handshake, or 0." }
                    connections: { type: integer }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /usage:
    get:
      operationId: getUsage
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
      operationId: listWatchers
      summary: The watches and long polls on all members, and whether they have been sent their changes. Needs the permission to write all selected keys.
      parameters:
        - { name: prefix, in: query, description: Selects the watchers of any key with this prefix., schema: { type: string } }
        - { name: key, in: query, description: "Selects the watchers of one key, instead of `prefix`.", schema: { type: string } }
        - { name: revision, in: query, description: Ignores later changes. The default is the current revision., schema: { type: integer, format: int64 } }
        - { name: changed_after, in: query, description: "Selects only watchers whose keys have changed after this revision. In `named`, the others are pending instead of rejected.", schema: { type: integer, format: int64 } }
        - { name: disconnected_within, in: query, description: "Includes watches that ended with unsent changes within this time, such as `30s`, for up to 3 minutes. In `named`, a watcher that has been absent for longer is pending instead of applied.", schema: { type: string } }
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
                  distinct: { type: integer, description: "Like `total`, but watchers that may belong to one program count once." }
                  behind: { type: integer }
                  named:
                    type: object
                    description: The watchers that have a name. Each name of a user counts once.
                    properties:
                      applied: { type: integer }
                      pending: { type: integer }
                      rejected: { type: integer }
                      watchers:
                        type: array
                        description: Up to `limit` of them, on every page. Those that reject come first, and then the pending ones.
                        items: &named_watcher
                          type: object
                          properties:
                            name: { type: string }
                            user: { type: string }
                            member: { type: string }
                            state: { type: string, enum: [applied, pending, rejected] }
                            reason: { type: string, nullable: true, description: "If the watcher is pending, it has rejected an earlier state." }
                            absent_seconds: { type: number, nullable: true }
                            absence: { type: string, enum: [closed, between_polls, member_unavailable], description: Why the watcher has no open request. }
                            killed_seconds: { type: number, description: The time since an earlier process with this name has vanished without notice. }
                            is_busy: { type: boolean, description: "The watcher is acting on a change, which may be later than the one in question, or its health check is overdue." }
                            applied_revision: { type: integer, format: int64, description: "If it rejects the state, the last revision that it has confirmed to its member." }
                            failed_checks: { type: integer, description: How often its process has become unhealthy after a confirmation. }
                            pending_reason: { type: string, description: "Why the watcher is pending, if it has said so." }
                            lock: { type: string, enum: [holding, waiting], description: The watcher's part in a rolling restart. }
                            queue:
                              type: object
                              description: The watcher's position in the queue of its rolling lock.
                              properties:
                                lock: { type: string }
                                key: { type: string, description: The watcher's own key. Empty until it has one. }
                                ahead: { type: string, description: The key that it waits for. Empty if there is none. }
                                is_held_back: { type: boolean, description: That key records an instance that has rejected the change or died while trying it. }
                            had_applied: { type: boolean, description: "The watcher has confirmed the state, and is pending only because it has disappeared since." }
                      stopped:
                        type: array
                        description: Up to `limit` watchers that have been stopped. They are not counted.
                        items: *named_watcher
                      unknown_members:
                        type: array
                        description: The members that have not responded, and may have watchers that are not listed.
                        items: { type: string }
                      restarted_seconds: { type: number, nullable: true, description: "The time since a member has last restarted, if that was within three minutes." }
                  trials:
                    type: array
                    description: The open trials that have any of the selected keys, oldest first.
                    items:
                      type: object
                      properties:
                        revision: { type: integer, format: int64, description: The first revision that has all of the trial's values. }
                        user: { type: string, description: The user of its job. Empty if there is none. }
                        age_seconds: { type: number }
                        keys: { type: integer, description: The number of its keys among the selected ones. }
                        first_key: { type: string, description: "Percent-encoded. Empty for a trial without keys, which only a report on all keys has." }
                  next: { type: string, nullable: true }
                  unavailable: *unavailable
        "400": { $ref: "#/components/responses/rejected" }
        "401": { $ref: "#/components/responses/rejected" }
        "403": { $ref: "#/components/responses/rejected" }
  /version:
    get:
      operationId: getVersion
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
      operationId: getHealth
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
      operationId: getLiveness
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
      operationId: getReadiness
      summary: Whether this member is ready to receive requests.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /livez/{check}:
    parameters:
      - { name: check, in: path, required: true, schema: { type: string, enum: [serializable_read] } }
    get:
      operationId: getLivenessCheck
      summary: Runs a single liveness check.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /readyz/{check}:
    parameters:
      - name: check
        in: path
        required: true
        schema: { type: string, enum: [data_corruption, serializable_read, linearizable_read, non_learner, not_draining, disk, replication] }
    get:
      operationId: getReadinessCheck
      summary: Runs a single readiness check.
      security: [{}]
      parameters: *checkParameters
      responses: *checkResponses
  /metrics:
    get:
      operationId: getMetrics
      summary: The metrics in Prometheus' text format. With `metrics-auth`, only `root` may read them.
      responses:
        "200": { description: See docs/metrics.md., content: { text/plain: { schema: { type: string } } } }
        "401": { description: The caller is not `root`., content: { application/json: { schema: { $ref: "#/components/schemas/Message" } } } }
  /config/local/log:
    put:
      operationId: setLogLevel
      summary: Changes this member's log level until it restarts. With authentication on, only `root` may do so.
      requestBody:
        required: true
        content:
          application/json:
            schema: { type: object, required: [Level], properties: { Level: { type: string } } }
            example: { Level: INFO }
      responses:
        "204": { description: The level was changed. }
        "400": { description: The body or the level is invalid., content: { application/json: { schema: { $ref: "#/components/schemas/Message" } } } }
        "401": { description: The caller is not `root`., content: { application/json: { schema: { $ref: "#/components/schemas/Message" } } } }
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
    watcher:
      name: watcher
      in: query
      description: With `wait`, the name of a client that has applied the state in its tag or in `since`. Up to 128 bytes.
      schema: { type: string, example: web-1 }
    rejected:
      name: rejected
      in: query
      description: With `watcher`, why the client has not applied that state. The first 512 bytes are kept.
      schema: { type: string }
    stopped:
      name: stopped
      in: query
      description: With `watcher`, says that the client exits. The status is 204, without waiting.
      schema: { type: boolean }
    timeout:
      name: timeout
      in: query
      description: The time limit of `wait`, in seconds or with units, from 1s to 10m.
      schema: { type: string, example: 30s }
  responses:
    timedOut:
      description: "Nothing changed before the timeout, or the request had `stopped`."
      headers:
        Callboard-Revision: { description: "There are no changes up to this revision. Use it as `since` in the next request.", schema: { type: integer, format: int64 } }
        Callboard-Stale: *stale
        Callboard-Hint: { description: "Present if the key ends with a slash and does not exist, because `prefix` is then probably missing.", schema: { type: string } }
    rejected:
      description: The reason for the error.
      content:
        text/plain: { schema: { type: string } }
  schemas:
    Patch:
      type: object
      description: The changes, by name relative to the folder. `null` deletes a key.
      minProperties: 1
      additionalProperties:
        oneOf:
          - { $ref: "#/components/schemas/KeyChange" }
          - { type: string, nullable: true }
          - { type: number }
          - { type: boolean }
    KeyChange:
      type: object
      description: Has either `value` or `value_base64`.
      additionalProperties: false
      properties:
        value: { oneOf: [{ type: string, nullable: true }, { type: number }, { type: boolean }] }
        value_base64: { type: string, format: byte }
        mod_revision: { type: integer, format: int64, minimum: 0, description: "The revision that the key must have, or 0 if it must not exist." }
    Patched: { type: object, required: [revision], properties: { revision: { type: integer, format: int64 } } }
    Message: { type: object, properties: { message: { type: string } } }
    ServiceList:
      type: object
      required: [revision, prefix, services]
      properties:
        revision: { type: integer, format: int64 }
        prefix: { type: string }
        services:
          type: array
          items: { type: object, required: [name, instances], properties: { name: { type: string }, instances: { type: integer }, drained: { type: integer } } }
        skipped: { $ref: "#/components/schemas/SkippedKeys" }
    InstanceList:
      type: object
      required: [revision, instances]
      properties:
        revision: { type: integer, format: int64 }
        instances: { type: array, items: { $ref: "#/components/schemas/Instance" } }
        skipped: { $ref: "#/components/schemas/SkippedKeys" }
    Instance:
      type: object
      required: [id, host, port, weight, tags, meta]
      properties:
        id: { type: string }
        host: { type: string }
        port: { type: integer }
        scheme: { type: string }
        weight: { type: integer }
        tags: { type: array, items: { type: string } }
        meta: { type: object, additionalProperties: { type: string } }
        drained_by: { type: array, items: { type: string } }
    SkippedKeys:
      type: object
      description: The keys that are not valid instances.
      properties:
        count: { type: integer }
        keys: { type: array, items: { type: object, properties: { key: { type: string }, error: { type: string } } } }
    PrometheusTargets:
      type: array
      items:
        type: object
        properties:
          targets: { type: array, items: { type: string } }
          labels: { type: object, additionalProperties: { type: string } }
    TraefikConfiguration:
      type: object
      additionalProperties: false
      properties:
        http: { type: object, properties: { services: { type: object, additionalProperties: { $ref: "#/components/schemas/TraefikService" } } } }
    TraefikService:
      type: object
      properties:
        loadBalancer:
          type: object
          properties:
            servers: { type: array, items: { type: object, properties: { url: { type: string }, weight: { type: integer } } } }
    Cluster:
      type: object
      properties:
        member_id: { type: string }
        healthy: { type: boolean }
        cluster_id: { type: string }
        revision: { type: integer, format: int64 }
        leases: { type: integer, nullable: true }
        authentication: { type: boolean, nullable: true }
        cluster_version: { type: string, nullable: true }
        members: { type: array, items: { $ref: "#/components/schemas/Member" } }
        other_endpoints: { type: array, items: { $ref: "#/components/schemas/Endpoint" } }
        alarms: { type: array, items: { type: object, properties: { member: { type: string }, alarm: { type: string } } } }
        certificates:
          type: array
          items: { type: object, properties: { place: { type: string }, expires: { type: integer, format: int64 }, warn_after: { type: integer, format: int64 } } }
        backup: { type: object, properties: { age_seconds: { type: integer, nullable: true }, uncertain: { type: boolean } } }
        not_known: { type: array, items: { type: string } }
        problems: { type: array, items: { $ref: "#/components/schemas/Problem" } }
        mailboxes: { type: object, description: By member ID., additionalProperties: { type: array, items: { $ref: "#/components/schemas/Mailbox" } } }
    Member:
      type: object
      properties:
        id: { type: string }
        name: { type: string }
        version: { type: string, nullable: true }
        role: { type: string }
        read_seconds: { type: number, nullable: true }
        behind: { type: integer, format: int64, nullable: true }
        size: { type: integer, format: int64, nullable: true }
        quota: { type: integer, format: int64, nullable: true }
        endpoints: { type: array, items: { $ref: "#/components/schemas/Endpoint" } }
        snapshot: { type: object, properties: { phase: { type: string }, size: { type: integer, format: int64 }, sent: { type: integer, format: int64 } } }
        unavailable: { type: string }
        replica: { type: object, properties: { lag_seconds: { type: number, nullable: true } } }
    Endpoint: { type: object, properties: { url: { type: string }, error: { type: string } } }
    Problem:
      type: object
      properties:
        severity: { type: string, enum: [error, warning, advice] }
        check: { type: string }
        message: { type: string }
        explanation: { type: string }
        steps: { type: array, items: { type: object, properties: { "on": { type: array, items: { type: string } }, command: { type: string } } } }
    Mailbox:
      type: object
      properties:
        mailbox: { type: string }
        depth: { type: integer }
        peak: { type: integer, nullable: true }
        capacity: { type: integer }
        overflows: { type: integer, format: int64 }
        overflows_per_second: { type: number, nullable: true }
        rejections_per_second: { type: number, nullable: true }
        waited_seconds: { type: number, nullable: true }
    KeyValue:
      type: object
      required: [key, mod_revision]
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
      required: [revision, keys]
      properties:
        revision: { type: integer, format: int64 }
        keys: { type: array, items: { $ref: "#/components/schemas/KeyValue" } }
        next: { type: string, description: "The URL of the next page, if there is one." }
    Folder:
      type: object
      required: [revision, keys, entries]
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
    History:
      type: object
      required: [revision, tracked, changes]
      properties:
        revision: { type: integer, format: int64 }
        tracked: { type: boolean, description: "Whether all of the keys keep their versions beyond compaction." }
        changes: { type: array, items: { $ref: "#/components/schemas/PastChange" } }
        next: { type: string, description: "The URL of the next page, if there is one." }
    PastChange:
      allOf:
        - { $ref: "#/components/schemas/KeyValue" }
        - type: object
          required: [revision, time, user, type]
          properties:
            revision: { type: integer, format: int64 }
            time: { type: string, format: date-time, nullable: true }
            user: { type: string, nullable: true }
            type: { type: string, enum: [put, delete] }
    Changes:
      type: object
      required: [revision, events]
      properties:
        revision: { type: integer, format: int64 }
        more: { type: boolean, description: "With `limit`, whether further changes are waiting." }
        events:
          type: array
          items:
            allOf:
              - { $ref: "#/components/schemas/KeyValue" }
              - { type: object, properties: { type: { type: string, enum: [put, delete] } } }
