# What the Envoy example limits. The attribute names are the descriptor keys in envoy.yaml.
domain: envoy
# While a counter's owner is unreachable, each process enforces the limit on the traffic that it sees.
on_unavailable: best_effort
# Envoy sends whole addresses. This counts IPv6 clients by /64, because each of them owns a network.
normalize: { remote_address: ip }
limits:
  # Each client address may try to log in three times in five seconds.
  - name: login
    when: { path: /login }
    per: [remote_address]
    limit: 3/5s
    algorithm: sliding_log
    on_unavailable: deny

  # Each API key: ten at once, two a second in the long run.
  - name: per-key
    per: [api_key]
    limit: 2/second
    burst: 10

  # Each client address, over everything.
  - name: per-address
    per: [remote_address]
    limit: 600/minute
    burst: 100
