domain: shop
limits:
  - { name: orders, per: [user], limit: 2/day, on_unavailable: deny }
  - { name: jobs, per: [queue], limit: 10/second, burst: 1, on_unavailable: deny }
