# The sidecar beside the service. Every field: leasehold edge --print-default-config
#
# For nodes that use TLS: https:// in place of http://, and
#   tls: { ca: /etc/leasehold/ca.pem, certificate: /etc/leasehold/edge.pem, key: /etc/leasehold/edge.key }
# Whoever can open the socket may send requests, with or without that. Clients on a port of loopback need no certificate with
#   access: { anonymous: true }      # and plaintext: true beside its listen
#
# A busy sidecar opens up to 8 more connections, straight to owners. At its start it ignores a damaged rule cache, but fails on
# an invalid rule file.
upstreams: [http://leasehold-0:7600, http://leasehold-1:7600, http://leasehold-2:7600]
name: shop
rules:
  # The last rules from the nodes: a sidecar that restarts during an outage starts from them.
  cache: /var/lib/leasehold/rules.cache
clients:
  # Envoy connects over a socket that both containers mount; nothing listens on a port.
  listen: null
  unix: /run/leasehold/edge.sock
  # Envoy's container runs as another user.
  unix_mode: "0666"
admin:
  # Probes and scrapers come from outside the container. Nobody can change rules here: a sidecar gets them from the nodes.
  listen: 0.0.0.0:7682
  plaintext: true
log: { format: json }
# Less than what the orchestrator waits before it kills.
drain_seconds: 8
