# The configuration of a Leasehold edge, the sidecar beside a service. Every field is shown with its default: a file holds only
# what differs. Checked as a whole before a port opens; a mistake is named with its line and ends the program with exit code 2.

# Where nodes serve their clients: one that runs alone, or some of one cluster. It is connected to one of them at a time.
# Their order says nothing: which one is tried first is drawn, so that many edges spread over them. https:// takes the
# certificates of tls, below.
upstreams: [http://127.0.0.1:7600]

# The region that this edge is in, as the nodes have it (cluster.region). Of the upstreams those of this region are leased from;
# one of another only while none of them answers, and it is left as soon as one does. Limits with scope: region count in the
# region of the node that is leased from. null: any node will do, so name only near ones.
region: null

# What the nodes' operators see of this edge.
name: edge

# The rules to start from when no node is reachable. The sidecar is then ready and answers as their on_unavailable declares,
# until a node sends its own. With neither field it is not ready before that.
rules:
  # A file that keeps the last rules received from a node, such as /var/lib/leasehold-edge/rules.cache.
  cache: null
  # Rule files, or directories of them, for when there is no cache yet.
  files: []

# The doors for clients: HTTP, gRPC and Envoy RLS, as a node has them.
clients:
  # null: no port.
  listen: 127.0.0.1:7680
  # Unencrypted. Without certificates (tls, below) an address that other machines reach needs this word; with them every
  # port is encrypted that doesn't have it, the one that a proxy on this machine asks as well.
  plaintext: false
  # A socket file, such as /run/leasehold/edge.sock. Whoever connects counts as a client on loopback. A socket that a dead
  # process left is replaced, one that somebody listens on is not.
  unix: null
  unix_mode: "0660"

# The door for operators: status, metrics, readiness.
admin:
  listen: 127.0.0.1:7682
  plaintext: false

# Certificates, as PEM files: shown to nodes at https:// addresses, and at the doors. null: nothing is encrypted. Replaced
# files are in use within seconds, without a restart; a bad one changes nothing but the log.
#
#tls:
#  # Whose certificates are taken.
#  ca: /etc/leasehold/ca.pem
#  # This edge's: its URI is leasehold://CLUSTER/edge/NAME?domain=DOMAIN, with each domain that it may spend (or domain=*).
#  # Make one with leasehold certs issue edge NAME --domain DOMAIN.
#  certificate: /etc/leasehold/edge.pem
#  key: /etc/leasehold/edge.key
tls: null

# Who may ask at the clients' port, besides who shows a certificate.
access:
  # A file of API keys: leasehold certs key NAME --domain DOMAIN --file FILE makes them. They are sent as x-leasehold-key or
  # Authorization: Bearer. Watched, as certificates are.
  api_keys: null
  # Let in who shows neither. Where nothing is encrypted and there is no key file, everybody is let in anyway.
  anonymous: false

# How a client's address is found, for the attribute `ip`.
addresses:
  # Proxies whose forwarding headers are believed: networks such as 10.0.0.0/8, or single addresses. With [] the
  # client is whoever connects.
  trusted_proxies: [127.0.0.0/8, "::1"]
  # The header they write: x-forwarded-for or forwarded (RFC 7239).
  header: x-forwarded-for
  # IPv6 clients count by networks of this many bits: one customer has a /64 at least.
  v6_prefix: 64

# The door for proxies (nginx auth_request, Traefik, Caddy): /v1/authorize.
authorize:
  # The domain when the query names none (?domain=...). null: such requests are refused.
  domain: null
  # The status of a refusal when the query names none (?deny_status=403). null: 429, or 503 when it could not be decided.
  deny_status: null
  # How long the proxy waits, when the query does not say (?timeout_ms=100). The answer leaves a margin before that, by
  # on_unavailable if necessary. A shaper refuses requests whose turn is later.
  timeout_ms: 100
  # Which headers tell the original request: either, x_forwarded (Traefik, Caddy), x_original (nginx) or own (Envoy).
  # `either` refuses a request that has both pairs: one of them would be the client's invention.
  forwarded_by: either
  # Request headers that become attributes.
  headers:
    x-api-key: api_key

# How HTTP answers look.
http:
  # RateLimit and RateLimit-Policy, as the IETF's draft has them.
  rate_limit: true
  # X-RateLimit-* beside them, and what their Reset holds: off, delta_seconds or epoch_seconds.
  x_rate_limit: off
  # Whether callers may reset counters, over HTTP (/v1/reset) and gRPC alike.
  reset: true

# What the client door takes in at once. Nothing waits in a queue: beyond a bound a caller is told so at once.
intake:
  connections_max: 8192
  # Of one IPv4 address, or one IPv6 network of 64 bits: raise it where all callers come through few proxies.
  connections_per_source_max: 4096
  requests_max: 8192
  streams_per_connection_max: 512
  header_bytes_max: 65536
  request_timeout_ms: 10000

# What is held, and how long a request waits for more.
wallet:
  # How long a request waits that names no time itself. Then its rule's on_unavailable stands in.
  patience_ms: 1000
  # For how long to ask for leases. What a killed edge held is lost to its limits for so long.
  lifetime_ms: 5000
  # Demand of so much time is held, besides that of a round trip.
  horizon_ms: 500
  # After so long without a request a counter's units go back.
  idle_ms: 500
  # Counters that units are held of, about. Others are asked for each time.
  keys_max: 100000

log:
  # text or json.
  format: text
  # error, warn, info, debug, trace, or a list such as info,leasehold_client=debug. LEASEHOLD_LOG replaces it.
  level: info

# Spans of requests, from the front door to the log entry, sent to an OpenTelemetry collector. No key is in them.
traces:
  # Where the collector takes OTLP over gRPC, such as http://127.0.0.1:4317. Unencrypted. null: nothing is traced.
  endpoint: null
  # Share of the requests that are traced whose callers say nothing of it. A caller's traceparent decides for its request.
  sample: 0.01
  # Spans that wait to be sent. Beyond, and while the collector is away for long, they are dropped and counted; no request waits.
  queue_max: 4096

# At SIGTERM: not ready first, then no new connections; what is in flight may take this long to finish, and what is held to be
# handed back.
drain_seconds: 10
