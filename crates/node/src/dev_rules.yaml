# Example rules: what `leasehold dev` starts with. A request is held to every rule that matches it, all or nothing.
domain: api
# While a counter's owner is unreachable, each process enforces the limits by itself.
on_unavailable: best_effort
normalize:
  # Many frameworks route /api/v1/Login and /api/v1/login/ to the same handler.
  path: [lowercase, strip_query, strip_trailing_slash]
  # One IPv6 client has a whole /64.
  ip: [ip]
limits:
  # Guessing passwords: five tries a minute from one address, counted exactly, and refused rather than waved through.
  - name: login
    when: { path: /api/v1/login }
    per: [ip]
    # Requests without the attribute share one counter. By default they would skip the rule.
    absent: share
    limit: 5/min
    algorithm: sliding_log
    lease: never
    on_unavailable: deny

  # Callers with an API key on the free plan: 6000 an hour, up to 200 at once.
  - name: plan-free
    when: { plan: free }
    per: [api_key]
    absent: share
    limit: 6000/hour
    burst: 200

  # Fair use for every address, with or without an API key.
  - name: fair-use
    when: { path: /api/* }
    per: [ip]
    absent: share
    limit: 100/second
    burst: 300
