# A node in a pod. It is called as its pod is, and its addresses are the pod's.
clients: { listen: '0.0.0.0:7600' }
# Prometheus and operators use mTLS.
admin: { listen: '0.0.0.0:7602' }
# One for all three: what counts is that it is a node's. Replaced files are in use without a restart.
tls: { ca: /etc/leasehold-keys/ca.pem, certificate: /etc/leasehold-keys/node.pem, key: /etc/leasehold-keys/node.key }
# What the cluster is created with. Afterwards: leasehold rules apply FILE.
rules: /etc/leasehold/rules.yaml
log: { format: json }
drain_seconds: 15

cluster:
  name: production
  data: /var/lib/leasehold
  seeds:
  - leasehold-0.leasehold-peers:7601
  - leasehold-1.leasehold-peers:7601
  - leasehold-2.leasehold-peers:7601
  peers: { listen: '0.0.0.0:7601' }
  gossip: { listen: '0.0.0.0:7603', key_file: /etc/leasehold-keys/gossip.key }
