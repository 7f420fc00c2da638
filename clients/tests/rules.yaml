# Each case has a user of its own. Nothing is normalized here, so that the packages have to do it.
domain: basic
limits:
  - { name: basic, per: [user], limit: 3/hour, algorithm: sliding_log, on_unavailable: deny }
---
domain: routes
limits:
  - { name: login, when: { path: /api/v1/login, method: POST }, per: [user], limit: 1/hour }
  - { name: admin, when: { path: /admin/login }, per: [user], limit: 1/hour }
  - { name: items, when: { path: /items, method: GET }, per: [user], limit: 1/hour }
  - { name: profile, when: { path: '/users/{id}' }, per: [user, id], limit: 1/hour }
  - { name: keys, when: { route: '/myOrgs/{org}/apiKeys' }, per: [user], limit: 1/hour }
  - { name: org, when: { path: '/orgs/{org}/keys' }, per: [user, org], limit: 1/hour }
  - { name: files, when: { path: '/drives/{drive}/files/*' }, per: [user, drive], limit: 1/hour }
  - { name: index, when: { path: [/docs/a/, /legacy/login/] }, per: [user, path], limit: 1/hour }
  - { name: page, when: { path: [/docs/b, /legacy/b] }, per: [user, path], limit: 1/hour }
  - { name: docs, when: { path: '/docs/*', host: docs.example }, per: [user], limit: 1/hour }
---
domain: wildcards
limits:
  - { name: orgs, when: { route: '/myOrgs/*' }, per: [user], limit: 1/hour }
  - { name: short, when: { route: ['/a/*', '/@me/*'] }, per: [user], limit: 1/hour }
---
domain: buckets
limits:
  - { name: bucket, when: { path: '/files/{bucket}/*' }, per: [user, bucket], limit: 1/hour }
  - { name: blocklist, when: { path: '/files/{bucket}/*' }, per: [bucket], limit: 1M/s }
overrides:
  - { limit: blocklist, values: [Evil], set: blocked }
---
domain: paths
limits:
  - { name: path, per: [user, path], limit: 1/hour }
---
domain: addresses
limits:
  - { name: address, per: [user, ip], limit: 3/hour }
---
domain: statuses
limits:
  - { name: failures, per: [user], limit: 3/hour, algorithm: sliding_log }
  - { name: all, per: [user], limit: 20/day }
---
domain: fast
limits:
  - { name: fast, per: [user], limit: 1/100ms, algorithm: sliding_log }
---
domain: paced
limits:
  - { name: budget, per: [user], limit: 100/hour, algorithm: sliding_log, lease: never }
  # Its denial asks for a retry in 1 s, and lasts until the case releases the slot.
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1h }
---
domain: paced-shadow
limits:
  - { name: trial, per: [user], limit: 1/hour, shadow: true }
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1h }
---
domain: shaped
limits:
  - { name: shaped, per: [user], limit: 1/100ms, algorithm: shaper, queue: 5 }
---
domain: quotas
limits:
  - { name: tokens, per: [user], limit: 100/hour, algorithm: sliding_log, caller_limit: true, on_unavailable: deny }
  # Only a release frees this slot within a case.
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1h, caller_limit: true, on_unavailable: deny }
---
domain: bucket
limits:
  - { name: tokens, per: [user], limit: 10/day, caller_limit: true }
---
domain: expiring
limits:
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1s }
---
domain: expiring-shadow
limits:
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1s, shadow: true }
---
domain: expiring-tokens
limits:
  - { name: tokens, per: [user], limit: 100/day, reservation_ttl: 1s }
---
domain: queued
limits:
  - { name: shaped, per: [user], limit: 1/minute, algorithm: shaper, queue: 5 }
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1s }
---
domain: stalled
limits:
  - { name: shaped, per: [user], limit: 1/hour, algorithm: shaper, queue: 5 }
  - { name: slots, per: [user], concurrency: 1, reservation_ttl: 1h }
---
domain: stalled-budget
limits:
  - { name: shaped, per: [user], limit: 1/hour, algorithm: shaper, queue: 5 }
  - { name: budget, per: [user], limit: 100/hour, algorithm: sliding_log }
---
domain: store
limits:
  - { name: store, per: [user, key], limit: 3/hour, algorithm: sliding_log }
  - { name: shared, per: [team], limit: 100/hour, algorithm: sliding_log }
  - { name: fast, per: [fast, key], limit: 50/s }
  - { name: shaped, per: [shaped, key], limit: 5/s, algorithm: shaper, queue: 8 }
overrides:
  - { limit: store, values: [unlimited, 127.0.0.1], set: unlimited }
  - { limit: store, values: [blocked, 127.0.0.1], set: blocked }
---
domain: store-alone
limits:
  - { name: store, per: [key], limit: 2/hour, absent: deny }
  - { name: sharing, per: [key], limit: 2/hour, absent: share }
---
domain: best-effort
limits:
  - { name: tokens, per: [user], limit: 100/hour, algorithm: sliding_log, on_unavailable: best_effort }
  - { name: trial, per: [team], limit: 100/hour, on_unavailable: best_effort, shadow: true }
---
domain: stacked
limits:
  - { name: outer, per: [user], limit: 3/hour, algorithm: sliding_log }
  - { name: tokens, per: [inner], limit: 100/hour, algorithm: sliding_log, caller_limit: true }
---
domain: bench
limits:
  - { name: bench, per: [ip], limit: 1M/s }
