# One rule for each algorithm, selected by an attribute of the same name. Nothing refills while a test runs.
domain: shop
limits:
  - { name: token, per: [token], limit: 10/720h, lease: never, on_unavailable: deny }
  - { name: leaky, per: [leaky], limit: 10/720h, algorithm: leaky_bucket, lease: never, on_unavailable: deny }
  - { name: shaper, per: [shaper], limit: 10/720h, algorithm: shaper, queue: 10, on_unavailable: deny }
  - { name: window, per: [window], limit: 10/87600h, algorithm: fixed_window, lease: never, on_unavailable: deny }
  - { name: calendar, per: [calendar], limit: 10/year, algorithm: fixed_window, zone: Europe/Berlin, lease: never }
  - { name: log, per: [log], limit: 10/720h, algorithm: sliding_log, lease: never, on_unavailable: deny }
  - { name: counter, per: [counter], limit: 10/87600h, algorithm: sliding_counter, lease: never, on_unavailable: deny }
  - { name: leased, per: [leased], limit: 100000/87600h, algorithm: fixed_window, on_unavailable: deny }
  - { name: reserve, per: [reserve], limit: 1000/8760h, on_unavailable: local, local_share: 0.2, edges: 4 }
  - name: login
    when: { path: /login*, method: [GET, POST], ip: { cidr: [203.0.113.0/24] } }
    per: [ip, path, { attribute: api_key, absent: share }]
    limit: 2/720h
    lease: never
  - { name: trial, per: [trial], limit: 1/720h, shadow: true, lease: never }
  - { name: lockout, per: [lockout], limit: 10/720h, block_for: 720h, on_unavailable: deny }
  - { name: debt, per: [debt], limit: 10/720h, post_paid: true, on_unavailable: deny }
  - { name: regional, per: [regional], limit: 10/720h, scope: region, on_unavailable: deny }
  # Regions share these.
  - { name: bucket, per: [bucket], limit: 30/year, on_unavailable: deny }
  - { name: quota, per: [quota], limit: 30/year, algorithm: fixed_window, on_unavailable: deny }
  - { name: small, per: [small], limit: 5/year, on_unavailable: deny }
  - { name: large, per: [large], limit: 3000/87600h, algorithm: fixed_window, on_unavailable: deny }
  # Answered from memory, so a takeover costs every key five tokens for a minute.
  - { name: memory, per: [memory], limit: 100/min, algorithm: sliding_log, on_unavailable: deny }
overrides:
  - { limit: token, values: [vip], set: { limit: 50/720h } }
