domain: edge
descriptors:
  - key: user
    rate_limit: { name: per user, unit: year, requests_per_unit: 3 }
  - { key: user, value: banned, rate_limit: { unit: year, requests_per_unit: 0 } }
  - { key: user, value: trial, shadow_mode: true, rate_limit: { unit: year, requests_per_unit: 1 } }
  - { key: plan, value: gold, rate_limit: { unlimited: true, replaces: [{ name: per user }] } }
  - key: model
    value: large
    quota_mode: true
    rate_limit: { unit: year, requests_per_unit: 1 }
    metadata: { route: { to: large } }
  - key: model
    value: small
    quota_mode: true
    rate_limit: { unit: year, requests_per_unit: 2 }
    metadata: { route: { to: small, cheap: true } }
