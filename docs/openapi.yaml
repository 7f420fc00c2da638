openapi: 3.1.0
info:
  title: Leasehold
  description: The client listener of a node or sidecar. Ignore response fields that you do not know.
  version: v1
  license: { name: Apache-2.0, identifier: Apache-2.0 }
servers:
  - url: http://127.0.0.1:7600
security: [{}, { apiKey: [] }, { bearer: [] }, { mtls: [] }]

paths:
  /v1/check:
    post:
      operationId: check
      summary: Charge a request to every matching limit, or to none
      description: >-
        `descriptors` charges several sets of attributes together, while `checks` is a batch of independent checks. They are decided in order,
        but run concurrently where that cannot change a verdict, and once half of the timeout has passed. Checks that match a limit on
        another shard too can therefore get a shaper's turns out of order; `shard_with` prevents that. A body above
        64 KiB gets 413. Long values and bytes that are not UTF-8 are counted as they are, under the same key on every API.
        `traceparent` and `x-request-id` link a request to traces and logs, and `x-leasehold-degraded` marks an answer from a
        failure mode. If the server is not ready, or is a sidecar that reaches no node, such an answer to a single check, reservation,
        report or refund also has `leasehold-not-ready`: send the next calls to another server.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
        - { $ref: "#/components/parameters/IdempotencyKey" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/CheckOrBatch" }
            example: { domain: api, attributes: { ip: 203.0.113.7 }, cost: 1 }
      responses:
        "200": { $ref: "#/components/responses/Allowed" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/peek:
    post:
      operationId: peek
      summary: Ask whether one more request would pass
      description: Send no `cost`.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/CheckOrBatch" }
            example: { domain: api, attributes: { ip: 203.0.113.7 } }
      responses:
        "200": { $ref: "#/components/responses/Allowed" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/report:
    post:
      operationId: report
      summary: Record usage, as debt if it does not fit
      description: >-
        Applies to every matching rule, or only to `rule`, even if another limit refuses. `remaining` is 0 during debt. A shaper
        fills its queue and drops the rest. Sidecars can still spend the tokens that they hold. At the bound on keys, only
        existing counters record usage. Without a leader the answer is 503, and the node keeps trying for 30 s, for up to 4,096
        reports. A sidecar that reaches no node answers 503 too, and keeps a report with an id for 20 s. A `best_effort` rule instead records locally and answers 200,
        degraded: retry that under its id if the owner must have it. A sidecar's report without an id may be recorded twice if it got 503 and the leader fails.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
        - { $ref: "#/components/parameters/IdempotencyKey" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Usage" }
            example: { domain: api, attributes: { ip: 203.0.113.7 }, cost: 3 }
      responses:
        "200": { $ref: "#/components/responses/Recorded" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/refund:
    post:
      operationId: refund
      summary: Return tokens
      description: >-
        Applies to every matching rule, or only to `rule`. Any caller may refund a post-paid rule; other rules require the right
        to reset. A refund repays debt first, stops at zero usage, and is not applied twice if a leader fails. It credits a
        log's newest entries, the current window (then a sliding counter's previous one), and nothing in a shaper. Under the id
        of a refused check that was not degraded, within the retry window, it credits no rule that the check was counted
        under, unless usage was reported under that id.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
        - { $ref: "#/components/parameters/IdempotencyKey" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Usage" }
            example: { domain: api, attributes: { ip: 203.0.113.7 }, cost: 1 }
      responses:
        "200": { $ref: "#/components/responses/Recorded" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/reserve:
    post:
      operationId: reserve
      summary: Charge an estimate, and take concurrency slots
      description: >-
        The estimate is at least 1. Use a new `request_id` for each reservation. The returned id contains no attribute values. A
        reservation counts as one key per rule toward the bound on keys. A call that times out can hold a slot until it expires.
        `slots_only` is cheaper, and returns an id only with a slot. If none is free, the server tries again after 25 ms,
        because the caller's last release may be on its way.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Reserve" }
            example: { domain: api, attributes: { ip: 203.0.113.7 }, cost: 2 }
      responses:
        "200": { $ref: "#/components/responses/Allowed" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/settle:
    post:
      operationId: settle
      summary: Replace the estimate by the true cost, and release the slots
      description: >-
        A cost of 0 cancels. After several descriptors, use `costs`, which applies to each that matched the rule. Nothing is
        credited by a shaper, after a reset, or once the key is charged under another algorithm or window. A bucket refills its oldest usage
        first. After a higher cost under `block_for`, the next refusal starts the lockout. `settled` can be false if a failure
        mode allowed the reservation. Settling in another region takes a round trip to the one that reserved, and gets 503 while
        that is unreachable.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Settle" }
            example: { reservation: r-ANhcGkoMjxGUFpkbniCjJagqrS-, cost: 1 }
      responses:
        "200": { $ref: "#/components/responses/Settled" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/renew:
    post:
      operationId: renew
      summary: Restart the expiry of a reservation's slots
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Renew" }
            example: { reservation: r-ANhcGkoMjxGUFpkbniCjJagqrS- }
      responses:
        "200": { $ref: "#/components/responses/Renewed" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/usage:
    post:
      operationId: usage
      summary: Read what a customer has used
      description: >-
        Ignores conditions on other attributes, such as a path. `used` includes debt and open reservations, but not tokens that
        sidecars have yet to report. Nothing is counted under `unlimited`. Send no `cost`.
      parameters:
        - { $ref: "#/components/parameters/Timeout" }
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Check" }
            example: { domain: api, attributes: { ip: 203.0.113.7 } }
      responses:
        "200": { $ref: "#/components/responses/Used" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/reset:
    post:
      operationId: reset
      summary: Reset the matching counters
      requestBody:
        required: true
        content:
          application/json:
            schema: { $ref: "#/components/schemas/Reset" }
            example: { domain: api, attributes: { ip: 203.0.113.7 } }
      responses:
        "200": { $ref: "#/components/responses/Reset" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/authorize:
    get:
      operationId: authorize
      summary: Check the request that a proxy describes in headers; accepts any method
      description: >-
        `x-leasehold-verdict` is `allowed`, `over_limit` or `unavailable`. Of a repeated header, the first counts. Conflicting
        X-Original and X-Forwarded headers get `deny_status`, or else 400. `Authorization` is ignored, unless an API key is
        required and `x-leasehold-key` is absent. On every route, a control character in a header gets 400, and more than 200
        headers or 64 KiB of them get 431.
      parameters:
        - { name: domain, in: query, schema: { type: string }, example: api }
        - { name: cost, in: query, schema: { type: integer, minimum: 0, default: 1 }, example: 1 }
        - { name: timeout_ms, in: query, description: The proxy's timeout., schema: { type: integer }, example: 10000 }
        - { name: deny_status, in: query, schema: { type: integer, minimum: 400, maximum: 599 }, example: 429 }
        - { name: X-Forwarded-For, in: header, schema: { type: string } }
        - { name: X-Forwarded-Host, in: header, schema: { type: string } }
        - { name: X-Forwarded-Method, in: header, schema: { type: string } }
        - { name: X-Forwarded-Uri, in: header, schema: { type: string } }
        - { name: X-Original-Method, in: header, schema: { type: string } }
        - { name: X-Original-URI, in: header, schema: { type: string } }
      responses:
        "200": { $ref: "#/components/responses/Authorized" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/authorize/:
    get:
      operationId: authorizeRoot
      summary: Check the path / in the configured domain; accepts any method
      responses:
        "200": { $ref: "#/components/responses/Authorized" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /v1/authorize/{rest}:
    get:
      operationId: authorizePath
      summary: Check the rest of the URL in the configured domain; accepts any method
      description: >-
        For Envoy's `ext_authz`. The query is the client's own, so it overrides no setting.
      parameters:
        - { name: rest, in: path, required: true, schema: { type: string } }
      responses:
        "200": { $ref: "#/components/responses/Authorized" }
        "429": { $ref: "#/components/responses/Refused" }
        "503": { $ref: "#/components/responses/Unavailable" }
        default: { $ref: "#/components/responses/Problem" }
  /json:
    post:
      operationId: shouldRateLimit
      summary: Envoy RLS as proto3 JSON, compatible with envoyproxy/ratelimit
      requestBody:
        required: true
        content:
          application/json:
            schema: { type: object, description: envoy.service.ratelimit.v3.RateLimitRequest }
            example: { domain: api, descriptors: [{ entries: [{ key: ip, value: 203.0.113.7 }] }] }
      responses:
        "200": { $ref: "#/components/responses/Rls" }
        "429": { $ref: "#/components/responses/Rls" }
        default: { description: The request is malformed or failed. }
  /healthcheck:
    get:
      operationId: healthcheck
      summary: Readiness, compatible with envoyproxy/ratelimit
      security: []
      responses:
        "200": { $ref: "#/components/responses/Text" }
        "500": { $ref: "#/components/responses/Text" }
  /livez:
    get:
      operationId: live
      summary: Liveness
      security: []
      responses:
        "200": { $ref: "#/components/responses/Text" }
  /readyz:
    get:
      operationId: ready
      summary: Readiness
      security: []
      responses:
        "200": { $ref: "#/components/responses/Text" }
        "503": { $ref: "#/components/responses/Text" }
  /:
    get:
      operationId: index
      summary: List the routes
      responses:
        "200": { $ref: "#/components/responses/Text" }

components:
  securitySchemes:
    apiKey: { type: apiKey, in: header, name: x-leasehold-key }
    bearer: { type: http, scheme: bearer }
    mtls: { type: mutualTLS }

  parameters:
    Timeout: { name: x-request-timeout-ms, in: header, description: The caller's timeout., schema: { type: integer } }
    IdempotencyKey: { name: Idempotency-Key, in: header, description: The same as request_id., schema: { type: string } }

  responses:
    Allowed:
      description: Allowed, or the results of a batch.
      headers:
        RateLimit: { schema: { type: string } }
        RateLimit-Policy: { schema: { type: string } }
      content:
        application/json:
          schema:
            anyOf:
              - { $ref: "#/components/schemas/Decision" }
              - { $ref: "#/components/schemas/BatchResults" }
    Recorded:
      description: The counters afterwards.
      content:
        application/json:
          schema:
            type: object
            required: [matched, degraded, rules_version]
            properties:
              matched: { type: array, items: { $ref: "#/components/schemas/MatchedRule" } }
              degraded: { type: boolean }
              rules_version: { type: integer }
              unknown_domain: { type: boolean }
    Settled:
      description: False if it was settled before or has expired. Always true if it charged no rule.
      content:
        application/json:
          schema: { type: object, required: [settled], properties: { settled: { type: boolean } } }
    Renewed:
      description: False if a slot is lost, unless its rule was a shadow rule when it was reserved.
      content:
        application/json:
          schema: { type: object, required: [renewed], properties: { renewed: { type: boolean } } }
    Used:
      description: Every rule that counts by the attributes.
      content:
        application/json:
          schema: { type: object, required: [usage], properties: { usage: { type: array, items: { $ref: "#/components/schemas/RuleUsage" } } } }
    Authorized:
      description: Allowed. The body is empty.
      headers:
        x-leasehold-verdict: { schema: { type: string } }
    Refused:
      description: Over the limit.
      headers:
        Retry-After: { description: Seconds. Absent if the cost can never fit., schema: { type: integer } }
      content:
        application/problem+json:
          schema: { $ref: "#/components/schemas/Decision" }
    Unavailable:
      description: The owner is unreachable, or the server is overloaded.
      content:
        application/problem+json:
          schema: { $ref: "#/components/schemas/Result" }
    Problem:
      description: A malformed or unauthorised request, or a reused request id (422).
      content:
        application/problem+json:
          schema: { $ref: "#/components/schemas/Problem" }
    Reset:
      description: How many counters held anything. After a lost reply, the reset is applied again, and this counts only the last time.
      content:
        application/json:
          schema: { type: object, required: [reset], properties: { reset: { type: integer } } }
    Rls:
      description: envoy.service.ratelimit.v3.RateLimitResponse
      content:
        application/json:
          schema: { type: object, required: [overallCode] }
    Text:
      description: Plain text.
      content:
        text/plain:
          schema: { type: string }

  schemas:
    Value:
      description: 7 and "7" name the same counter. With null, the attribute is absent.
      anyOf: [{ type: string }, { type: integer }, { type: boolean }, { type: "null" }]
    Attributes:
      description: 1 to 64 names with values. The list form keeps order and can carry raw bytes.
      anyOf:
        - { type: object, additionalProperties: { $ref: "#/components/schemas/Value" } }
        - type: array
          items:
            anyOf:
              - { type: array, items: { $ref: "#/components/schemas/Value" }, minItems: 2, maxItems: 2 }
              - type: object
                required: [name]
                properties: { name: { type: string }, value: { $ref: "#/components/schemas/Value" }, value_base64: { type: string } }
    Descriptors:
      type: array
      maxItems: 32
      items:
        type: object
        required: [attributes]
        properties:
          attributes: { $ref: "#/components/schemas/Attributes" }
          cost: { type: integer, minimum: 0, description: Costs on one counter add up. }
    Usage:
      description: The fields of a check, and optionally one rule.
      type: object
      required: [domain]
      properties:
        domain: { type: string }
        attributes: { $ref: "#/components/schemas/Attributes" }
        cost: { type: integer, minimum: 0 }
        descriptors: { $ref: "#/components/schemas/Descriptors" }
        limits: { $ref: "#/components/schemas/Limits" }
        request_id: { type: string, maxLength: 128 }
        rule: { type: string }
    Check:
      description: Has either attributes and an optional cost, or descriptors.
      type: object
      required: [domain]
      properties:
        domain: { type: string }
        attributes: { $ref: "#/components/schemas/Attributes" }
        cost: { type: integer, minimum: 0, description: 1 if absent. 0 is a peek. }
        descriptors: { $ref: "#/components/schemas/Descriptors" }
        limits: { $ref: "#/components/schemas/Limits" }
        request_id: { type: string, maxLength: 128, description: Makes retries idempotent. }
    Limits:
      description: By rule with caller_limit. A rate, unlimited, blocked, or a number of slots.
      type: object
      additionalProperties:
        anyOf:
          - { $ref: "#/components/schemas/Value" }
          - { type: object, required: [limit], properties: { limit: { type: string }, burst: { type: integer } } }
    Reserve:
      description: The fields of a check, whose cost is the estimate.
      type: object
      required: [domain]
      properties:
        domain: { type: string }
        attributes: { $ref: "#/components/schemas/Attributes" }
        cost: { type: integer, minimum: 0 }
        descriptors: { $ref: "#/components/schemas/Descriptors" }
        limits: { $ref: "#/components/schemas/Limits" }
        request_id: { type: string, maxLength: 128 }
        slots_only: { type: boolean, description: Reserve only concurrency slots and check the other rules. }
    Settle:
      type: object
      required: [reservation]
      properties:
        reservation: { type: string }
        cost: { type: integer, minimum: 0, description: The estimate if absent. }
        costs: { type: object, additionalProperties: { type: integer, minimum: 0 }, description: By rule. }
    Renew: { type: object, required: [reservation], properties: { reservation: { type: string } } }
    RuleUsage:
      type: object
      required: [rule, limit, used, remaining, reset_after_ms, locked_for_ms, crash_charge]
      properties:
        rule: { type: string }
        limit: { type: string }
        used: { type: integer }
        remaining: { type: integer }
        reset_after_ms: { type: integer }
        locked_for_ms: { type: integer }
        crash_charge: { type: integer, description: "The part of `used` charged to every key as a precaution after an owner's crash. Some may be real usage." }
    CheckOrBatch:
      anyOf:
        - { $ref: "#/components/schemas/Check" }
        - type: object
          required: [checks]
          properties:
            checks: { type: array, minItems: 1, maxItems: 1000, items: { $ref: "#/components/schemas/Check" } }
    Reset:
      type: object
      required: [domain, attributes]
      properties:
        domain: { type: string }
        attributes: { $ref: "#/components/schemas/Attributes" }
        rule: { type: string, description: Reset only this rule's counter. }
    BatchResults:
      type: object
      required: [results]
      properties:
        results: { type: array, items: { $ref: "#/components/schemas/Result" } }
    Result:
      anyOf:
        - { $ref: "#/components/schemas/Decision" }
        - { $ref: "#/components/schemas/Problem" }
    Decision:
      description: A refusal is also an RFC 9457 problem.
      type: object
      required: [verdict, allowed, matched, degraded, rules_version]
      properties:
        verdict: { type: string, enum: [allowed, over_limit, unavailable] }
        allowed: { type: boolean }
        unknown_domain: { type: boolean, description: True if the domain has no rules. }
        reservation: { type: string, description: "From /v1/reserve. A degraded refusal under a `request_id` has one too: retry it, or settle for 0." }
        expires_in_ms: { type: integer, description: The lifetime of its slots. }
        would_allow: { type: boolean, description: Peeks only. }
        wait_ms: { type: integer, description: Shapers only. Wait this long before proceeding. }
        matched: { type: array, items: { $ref: "#/components/schemas/MatchedRule" } }
        shadow_denied: { type: array, items: { type: string }, description: Shadow rules that would have refused. }
        degraded: { type: boolean, description: A failure mode decided. }
        rules_version: { type: integer }
        type: { type: string }
        title: { type: string }
        status: { type: integer }
        detail: { type: string }
        retry_after_ms: { type: integer }
        retryable: { type: boolean, description: False if no wait helps. }
        max_cost: { type: integer }
        violated-policies: { type: array, items: { type: string } }
    MatchedRule:
      type: object
      required: [rule, limit, algorithm, allowed]
      properties:
        rule: { type: string }
        descriptor: { type: integer, description: The index in a request with several descriptors. }
        limit: { type: string }
        algorithm: { type: string, enum: [token_bucket, leaky_bucket, shaper, fixed_window, sliding_log, sliding_counter, concurrency] }
        "n": { type: integer, description: Tokens per period. }
        period_ns: { type: integer, format: int64 }
        burst: { type: integer }
        queue: { type: integer }
        zone: { type: string, description: The time zone of a calendar window. }
        allowed: { type: boolean }
        shadow: { type: boolean }
        source: { type: string, enum: [owner, lease, deny_cache, fallback] }
        outcome: { type: string, enum: [unavailable, unidentified, not_asked], description: Replaces source when no counter decided. }
        on_unavailable: { type: string }
        remaining: { type: integer }
        retry_after_ms: { type: integer }
        retry_after_ns: { type: integer, format: int64 }
        retryable: { type: boolean }
        reset_after_ms: { type: integer, description: Until the counter equals a fresh one. }
        wait_ms: { type: integer }
        wait_ns: { type: integer, format: int64 }
    Problem:
      type: object
      required: [type, title, status, detail]
      properties:
        type: { type: string }
        title: { type: string }
        status: { type: integer }
        detail: { type: string }
        field: { type: string, description: The field to fix. }
        retry_after_ms: { type: integer }
