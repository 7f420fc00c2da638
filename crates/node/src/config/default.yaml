# The configuration of a Leasehold node, with every field at its default. A file needs only the fields that differ. It is
# validated before any port opens; a mistake is reported with its line, and the exit code is 2.

# The client listener: HTTP, gRPC and Envoy RLS on one port.
clients:
  listen: 127.0.0.1:7600
  # Serve without TLS. Non-loopback listeners require TLS unless this is set. With tls (below), every listener without it uses
  # TLS, on loopback too.
  plaintext: false

# The admin listener: rules, status and metrics. Without mTLS, anyone who reaches it can change the rules.
admin:
  listen: 127.0.0.1:7602
  plaintext: false
  # Keep the values (users, addresses) of the hottest keys for `leasehold keys top --show-values`. Admins can read them;
  # without mTLS, anyone who reaches this listener can. Otherwise keys are known only by their hashes.
  show_key_values: false

# PEM files for TLS 1.3 with mTLS, on every listener and between nodes. null: no encryption. Replaced files are reloaded
# within seconds; an invalid one is logged and ignored.
#
#tls:
#  # The trusted CA.
#  ca: /etc/leasehold/ca.pem
#  # This node's certificate, with the URI leasehold://CLUSTER/node/NAME. Use `leasehold certs issue node NAME`, or any CA.
#  # Operators have the role admin or observer; sidecars have the role edge, with their allowed domains.
#  certificate: /etc/leasehold/node.pem
#  key: /etc/leasehold/node.key
tls: null

# Who may use the client listener, besides sidecars and admins with a certificate.
access:
  # A file of API keys, created by `leasehold certs key NAME --domain DOMAIN --file FILE`. Callers send a key as
  # x-leasehold-key or Authorization: Bearer. The file is reloaded when it changes.
  api_keys: null
  # Accept callers without credentials. Without TLS and a key file, all callers are accepted anyway.
  anonymous: false

# A rule file, or a folder of *.yaml files. An invalid file leaves the old rules in force. Changes apply within a second, or
# by polling every 2 seconds on file systems without notifications. null: the built-in examples. A cluster reads this once, at
# bootstrap (null: no rules); afterwards use `leasehold rules apply` on any node.
rules: null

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

# Limits on counters, per shard in a cluster. No live counter is evicted: at a limit, a new key gets its rule's
# on_unavailable.
counters:
  # By default these two follow the memory of the machine or cgroup: 128 bytes per key, and three quarters for one domain.
  #keys_per_domain_max: 1000000
  #keys_max: 10000000
  # About 600 bytes each; a request counts once per four limits. At this limit, requests with a new id get 503, and those
  # without an id are still decided.
  request_ids_per_domain_max: 100000
  # Retries with the same request id are idempotent for this long.
  retry_window_seconds: 60

log:
  # text or json.
  format: text
  # error, warn, info, debug, trace, or a list such as info,leasehold_node=debug. LEASEHOLD_LOG replaces it.
  level: info

# OpenTelemetry traces, from the listener to the log entry. They contain no keys.
traces:
  # The collector's OTLP/gRPC endpoint, without TLS, such as http://127.0.0.1:4317. null: no tracing.
  endpoint: null
  # The sampling ratio for requests without a traceparent. Otherwise the caller's sampling decision applies.
  sample: 0.01
  # The export queue. When it is full, spans are dropped and counted; no request waits.
  queue_max: 4096

# On SIGTERM the node reports not ready, and soon stops accepting connections. Requests in flight get this long to finish.
drain_seconds: 10

# A file with 32 hexadecimal digits (openssl rand -hex 16) that key the counters' hashes. null: a random secret, which is
# stored with `data`. A cluster has its own.
key_secret_file: null

# The directory in which a standalone node stores its counters, such as /var/lib/leasehold. A crash then costs each key
# a few tokens, or none under `lease: never` (see write-behind in docs/concepts.md). null: counters are in memory only, and
# a restart resets every quota.
data: null

# Replicates the counters over several nodes. Without this section the node is standalone. The section can be the same on
# every node, with the differences on the command line (leasehold node --config FILE --node NAME --data DIR).
#
#cluster:
#  # Nodes with different cluster names ignore each other.
#  name: example
#  # This node's name, unique in the cluster. null: the host name.
#  node: null
#  # The data directory. A node that loses it joins as a new node.
#  data: /var/lib/leasehold
#  # Peer addresses of the nodes that bootstrap the cluster. It forms when all of them have connected; later nodes join
#  # through any of them. Loopback is for trials on one machine.
#  seeds: [127.0.0.1:7601]
#  # How many nodes a new cluster waits for. Set it if one seed's name stands for several nodes, as a headless Service's does.
#  bootstrap_expect: null
#  # The peer listener.
#  peers:
#    listen: 127.0.0.1:7601
#    # The host:port that peers connect to. null: the local address on the route to the first seed.
#    advertise: null
#    # Use no TLS between nodes, even with certificates or a non-loopback address.
#    plaintext: false
#  # Liveness and leader hints over UDP. Encrypted, and never trusted for safety.
#  gossip:
#    listen: 127.0.0.1:7603
#    # The address and port that peers send to. null: the host of peers.advertise, with this port.
#    advertise: null
#    # A file with 64 hexadecimal digits (openssl rand -hex 32), the same on every node. To change the key without a pause:
#    # add the new one as a second line on every node, swap the lines on every node, drop the old one; restart each time.
#    # null only where everything listens on loopback.
#    key_file: null
#  # The client address that this node advertises. null: clients.listen, with a reachable host.
#  clients_advertise: null
#  # The failure domain, such as a rack or an availability zone. Replicas are spread over zones.
#  zone: ""
#  # The region, for regional limits and for leasing from nearby nodes.
#  region: ""
#  # Share of the work relative to other nodes; 0 holds nothing.
#  weight: 100
#  # Fixed at bootstrap: the number of shards, a power of two, and the replicas of each. More shards spread over more nodes,
#  # and fewer commit with less work: 16 suit up to about ten nodes, 64 up to fifty.
#  shards: 16
#  replicas: 3
#  # A node that is unreachable for this long is replaced: its replicas are rebuilt on other nodes.
#  replace_after_seconds: 300
#  # The approximate number of log entries between two snapshots of a shard.
#  snapshot_every: 20000
#  # Warn below this much free disk space: in the log, in `leasehold status` and in leasehold_disk_low.
#  disk_free_min_mib: 1024
#  # Warn when a peer's clock is off by more than this. Counters tolerate it, but calendar windows shift.
#  clock_offset_max_ms: 500
#  # Lease tokens of counters that other nodes own, to decide busy keys locally and sub-lease to this region's sidecars.
#  # false: the owner decides every check.
#  leases: true
