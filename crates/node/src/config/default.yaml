# The configuration of a Leasehold node. Every field is shown with its default: a file holds only what differs.
# Checked as a whole before a port opens; a mistake is named with its line and ends the program with exit code 2.

# The door for clients: HTTP, gRPC and Envoy RLS on one port.
clients:
  listen: 127.0.0.1:7600
  # Unencrypted. Without certificates (tls, below) an address that other machines reach needs this word; with them every
  # door is encrypted that doesn't have it.
  plaintext: false

# The door for operators: rules, status, metrics. Whoever reaches it may change the rules.
admin:
  listen: 127.0.0.1:7602
  plaintext: false
  # Whether to keep the values (users, addresses) of the keys that are asked for most often, to be seen by admins (without
  # certificates: by whoever reaches this door): leasehold keys top --show-values. Without it keys are known by hashes only.
  show_key_values: false

# Certificates, as PEM files: TLS 1.3 on every door and between nodes, and everybody shows who they are. null: nothing is
# encrypted. Replaced files are in use within seconds, without a restart; a bad one changes nothing but the log.
#
#tls:
#  # Whose certificates are taken.
#  ca: /etc/leasehold/ca.pem
#  # This node's: its URI is leasehold://CLUSTER/node/NAME. Make one with leasehold certs issue node NAME, or have any CA
#  # make one with that URI. Operators show admin or observer, edges edge with the domains that they may spend.
#  certificate: /etc/leasehold/node.pem
#  key: /etc/leasehold/node.key
tls: null

# Who may ask at the clients' door, besides edges and admins with a certificate.
access:
  # A file of API keys for clients without one: leasehold certs key NAME --domain DOMAIN --file FILE makes them. They are
  # sent as x-leasehold-key or Authorization: Bearer. Watched, as certificates are.
  api_keys: null
  # Let in who shows neither. Where nothing is encrypted and there is no key file, everybody is let in anyway.
  anonymous: false

# A rule file, or a folder of *.yaml files, one a domain. A bad file leaves the old rules in force. Watched: a change is in
# force within a second; where the system reports none (a network file system) the files are read every 2 seconds.
# null: the built-in examples. In a cluster: what it is created with (null: no rules); afterwards `leasehold rules apply`
# on any node changes them, and the files are not looked at again.
rules: null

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

# What the counters may grow to. Nothing that is held is dropped to make room: at a bound the newcomer is refused and
# its rule's on_unavailable stands in. In a cluster each shard may hold this much.
counters:
  keys_per_domain_max: 1000000
  keys_max: 10000000
  # Some 600 bytes for each; the id of a request under more than four limits counts once for each four.
  # At this bound requests with a new id are refused as overload (503), those without an id are decided.
  request_ids_per_domain_max: 100000
  # Retries under one request id are charged once for this long.
  retry_window_seconds: 60

log:
  # text or json.
  format: text
  # error, warn, info, debug, trace, or a list such as info,leasehold_node=debug. LEASEHOLD_LOG replaces it.
  level: info

# Spans of requests, from the front door to the log entry, sent to an OpenTelemetry collector. No key is in them.
traces:
  # Where the collector takes OTLP over gRPC, such as http://127.0.0.1:4317. Unencrypted. null: nothing is traced.
  endpoint: null
  # Share of the requests that are traced whose callers say nothing of it. A caller's traceparent decides for its request.
  sample: 0.01
  # Spans that wait to be sent. Beyond, and while the collector is away for long, they are dropped and counted; no request waits.
  queue_max: 4096

# At SIGTERM: not ready first, then no new connections, then what is in flight may take this long to finish.
drain_seconds: 10

# A file with 32 hexadecimal digits (openssl rand -hex 16) that key the counters' hashes. null: a random secret, which is
# stored with `data`. A cluster has its own.
key_secret_file: null

# The directory in which a standalone node stores its counters, such as /var/lib/leasehold. Each charge is then on disk
# before it is answered. null: counters are in memory only, and a restart resets every quota.
data: null

# Several nodes that keep the counters together, each counter on the disks of a majority of its replicas before an answer.
# Without this section the node runs alone. It is the same on every node: what differs from machine to machine can be given
# on the command line (leasehold node --config FILE --node NAME --data DIR).
#
#cluster:
#  # Nodes of differently named clusters don't hear each other.
#  name: example
#  # What this node is called, unique in the cluster. null: the machine's host name.
#  node: null
#  # Everything that this node keeps. Whoever loses it joins as a new node.
#  data: /var/lib/leasehold
#  # Peer addresses of the nodes that found the cluster. They begin when all of them have met; later ones join through
#  # any of these. Loopback here is for trying things out on one machine.
#  seeds: [127.0.0.1:7601]
#  # The door for other nodes.
#  peers:
#    listen: 127.0.0.1:7601
#    # Where they reach it, host:port. null: the address that this machine reaches the first seed from.
#    advertise: null
#    # Unencrypted, though there are certificates, or though other machines come from there.
#    plaintext: false
#  # Who is there and who leads what, over UDP. Sealed, and never believed where it would count.
#  gossip:
#    listen: 127.0.0.1:7603
#    # Where others reach it, an address and a port. null: the host of peers.advertise, with this port.
#    advertise: null
#    # A file with 64 hexadecimal digits (openssl rand -hex 32), the same on every node. To change the key without a pause:
#    # add the new one as a second line on every node, swap the lines on every node, drop the old one; restart each time.
#    # null only where everything listens on loopback.
#    key_file: null
#  # Where clients reach this node, as other nodes are told. null: clients.listen, with a host that others reach.
#  clients_advertise: null
#  # What fails together (a rack, an availability zone): replicas are spread over zones.
#  zone: ""
#  # What is near each other.
#  region: ""
#  # Share of the work relative to other nodes; 0 holds nothing.
#  weight: 100
#  # Only when the cluster is created: how many shards, a power of two, and how many replicas of each. More shards spread
#  # over more nodes, fewer commit with less work: 16 suit up to about ten nodes, 64 up to fifty.
#  shards: 16
#  replicas: 3
#  # A node that nobody hears for this long is replaced: what it held is copied to others.
#  replace_after_seconds: 300
#  # Log entries of a shard between two snapshots, about.
#  snapshot_every: 20000
#  # Warn where less than so many MiB are free for data, before the disk is full: in the log, in `leasehold status` and in
#  # leasehold_disk_low.
#  disk_free_min_mib: 1024
#  # Warn where another node's clock is farther away than this. Counters bear it; calendar windows begin by it.
#  clock_offset_max_ms: 500
#  # Hold tokens of counters that other nodes lead, so that most checks of busy keys are decided here, and lend them to
#  # sidecars of this region. Off: every check is decided by its counter's leader.
#  leases: true
