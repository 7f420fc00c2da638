upstreams: [http://127.0.0.1:7600]
region: null
name: edge
rules:
  cache: null
  files: []
clients:
  listen: 127.0.0.1:7680
  plaintext: false
  unix: null
  unix_mode: "0660"
admin:
  listen: 127.0.0.1:7682
  plaintext: false
tls: null
access:
  api_keys: null
  anonymous: false
addresses:
  trusted_proxies: [127.0.0.0/8, "::1"]
  header: x-forwarded-for
  v6_prefix: 64
authorize:
  domain: null
  deny_status: null
  timeout_ms: 100
  forwarded_by: either
  headers:
    x-api-key: api_key
http:
  rate_limit: true
  x_rate_limit: off
  reset: true
intake:
  connections_max: 8192
  connections_per_source_max: 4096
  requests_max: 8192
  streams_per_connection_max: 512
  header_bytes_max: 65536
  request_timeout_ms: 10000
wallet:
  patience_ms: 1000
  lifetime_ms: 5000
  horizon_ms: 500
  idle_ms: 500
  keys_max: 100000
log:
  format: text
  level: info
traces:
  endpoint: null
  sample: 0.01
  queue_max: 4096
drain_seconds: 10
