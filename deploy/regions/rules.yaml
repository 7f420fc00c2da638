domain: api
limits:
  # Each region decides these locally, from its share.
  - { name: per-key, per: [api_key], limit: 100/min }
  - { name: quota, per: [tenant], limit: 100000/month, algorithm: fixed_window }
  # Each region has the whole limit.
  - { name: per-address, per: [ip], limit: 20/second, scope: region }
  # One owner for all regions: exact, at the cost of a round trip.
  - { name: login, when: { path: /login }, per: [user], limit: 5/15min, lease: never, on_unavailable: deny }
