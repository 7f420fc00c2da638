# The configuration of a Leasehold sidecar (leasehold edge), with every field at its default. A file needs only the fields
# that differ. It is validated before any port opens; a mistake is reported with its line, and the exit code is 2.

# Client addresses of a standalone node, or of nodes of one cluster. The sidecar leases from one at a time, chosen at random
# so that sidecars spread out. While it is busy, it also connects to those that lead shards. https:// uses the certificates
# of tls, below.
upstreams: [http://127.0.0.1:7600]

# This sidecar's region, as in the nodes' cluster.region. It leases from upstreams in this region, and from another region
# only while none of them answers. Limits with scope: region count in the connected node's region. null: any node, so list
# only nearby ones.
region: null

# The name that nodes show for this sidecar.
name: edge

# The rules to start from when no node is reachable. The sidecar is then ready and answers as their on_unavailable declares,
# until a node sends its own. With neither field it is not ready before that.
rules:
  # A file that keeps the last rules received from a node, such as /var/lib/leasehold-edge/rules.cache.
  cache: null
  # Rule files, or directories of them, for when there is no cache yet.
  files: []

# The client listeners: HTTP, gRPC and Envoy RLS, as on a node.
clients:
  # null: no port.
  listen: 127.0.0.1:7680
  # Serve without TLS. Non-loopback listeners require TLS unless this is set. With tls (below), every listener without it uses
  # TLS, on loopback too.
  plaintext: false
  # A Unix socket, such as /run/leasehold/edge.sock. Its callers count as loopback clients. A stale socket file is replaced;
  # one that is in use is not.
  unix: null
  unix_mode: "0660"

# The admin listener: status, metrics and readiness.
admin:
  listen: 127.0.0.1:7682
  plaintext: false

# PEM files for mTLS to https:// upstreams and on the listeners. null: no encryption. Replaced files are reloaded within
# seconds; an invalid one is logged and ignored.
#
#tls:
#  # The trusted CA.
#  ca: /etc/leasehold/ca.pem
#  # This sidecar's certificate, with the URI leasehold://CLUSTER/edge/NAME?domain=DOMAIN for each allowed domain (or
#  # domain=*). Use `leasehold certs issue edge NAME --domain DOMAIN`.
#  certificate: /etc/leasehold/edge.pem
#  key: /etc/leasehold/edge.key
tls: null

# Who may use the client listener, besides callers with a certificate.
access:
  # A file of API keys, created by `leasehold certs key NAME --domain DOMAIN --file FILE`. Callers send a key as
  # x-leasehold-key or Authorization: Bearer. The file is reloaded when it changes.
  api_keys: null
  # Accept callers without credentials. Without TLS and a key file, all callers are accepted anyway.
  anonymous: false

# How a client's address is found, for the attribute `ip`.
addresses:
  # Proxies whose forwarding headers are trusted: networks such as 10.0.0.0/8, or addresses. With [], the client is the
  # connecting address.
  trusted_proxies: [127.0.0.0/8, "::1"]
  # The header they write: x-forwarded-for or forwarded (RFC 7239).
  header: x-forwarded-for
  # IPv6 clients are counted by networks of this prefix length, because one customer has at least a /64.
  v6_prefix: 64

# Forward auth for proxies (nginx auth_request, Traefik, Caddy): /v1/authorize.
authorize:
  # The domain when the query names none (?domain=...). null: such requests are refused.
  domain: null
  # The status of a denial when the query names none (?deny_status=403). null: 429, or 503 if the rule fails closed.
  deny_status: null
  # How long the proxy waits, when the query does not say (?timeout_ms=100). The answer leaves a margin before that, by
  # on_unavailable if necessary. A shaper refuses requests whose turn is later.
  timeout_ms: 100
  # Which headers describe the original request: either, x_forwarded (Traefik, Caddy), x_original (nginx) or own (Envoy).
  # `either` rejects a request with both pairs, because the client could have forged one.
  forwarded_by: either
  # Request headers that become attributes.
  headers:
    x-api-key: api_key

# HTTP responses.
http:
  # Send RateLimit and RateLimit-Policy, as in revision 11 of the IETF draft.
  rate_limit: true
  # Also send X-RateLimit-*, with this form of Reset: off, delta_seconds or epoch_seconds.
  x_rate_limit: off
  # Whether callers may reset counters, over HTTP (/v1/reset) and gRPC alike.
  reset: true

# Limits of the client listener. Nothing is queued: past a limit, a caller is rejected immediately.
intake:
  connections_max: 8192
  # Per IPv4 address or IPv6 /64. Raise it if all callers come through a few proxies.
  connections_per_source_max: 4096
  requests_max: 8192
  streams_per_connection_max: 512
  header_bytes_max: 65536
  request_timeout_ms: 10000

# Leases, and how long a request waits for one.
wallet:
  # The timeout of a request that sets none. Then its rule's on_unavailable decides.
  patience_ms: 1000
  # The lease lifetime to request. A killed sidecar's tokens stay outstanding for this long.
  lifetime_ms: 5000
  # Lease enough tokens for this much demand, plus one round trip.
  horizon_ms: 500
  # Return a counter's tokens after this long without a request.
  idle_ms: 500
  # The approximate maximum of counters with a lease. Further keys go to the owner on every request.
  keys_max: 100000

log:
  # text or json.
  format: text
  # error, warn, info, debug, trace, or a list such as info,leasehold_client=debug. LEASEHOLD_LOG replaces it.
  level: info

# OpenTelemetry traces, from the listener to the log entry. They contain no keys.
traces:
  # The collector's OTLP/gRPC endpoint, without TLS, such as http://127.0.0.1:4317. null: no tracing.
  endpoint: null
  # The sampling ratio for requests without a traceparent. Otherwise the caller's sampling decision applies.
  sample: 0.01
  # The export queue. When it is full, spans are dropped and counted; no request waits.
  queue_max: 4096

# On SIGTERM the sidecar reports not ready and stops accepting connections. It has this long to finish requests in flight and
# return its leases.
drain_seconds: 10
