# What the Traefik example limits. `path` and `ip` are what /v1/authorize makes of the headers that Traefik sends.
domain: traefik
# While a counter's owner is unreachable, each process enforces the limit on the traffic that it sees.
on_unavailable: best_effort
# Many applications take /Login and /login/ for /login.
normalize: { path: [strip_trailing_slash, lowercase] }
limits:
  # Each client address may try to log in three times in five seconds.
  - name: login
    when: { path: /login }
    per: [ip]
    limit: 3/5s
    algorithm: sliding_log
    on_unavailable: deny

  # Each client address, over everything.
  - name: per-address
    per: [ip]
    limit: 600/minute
    burst: 100

  # Each API key: ten at once, two a second in the long run.
  - name: per-key
    per: [api_key]
    limit: 2/second
    burst: 10
