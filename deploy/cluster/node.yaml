# A node of a cluster of three. The file is the same on all three machines; what differs is found out: the name is the
# host's, the addresses are those that this machine reaches the first seed from.
# All listeners use TLS and authenticate their callers; gossip is encrypted.

clients: { listen: '0.0.0.0:7600' }
# Operators and Prometheus use mTLS; on 127.0.0.1:7602 they would have to log in to the machine besides.
admin: { listen: '0.0.0.0:7602' }

# leasehold certs issue node NAME, on each machine its own.
tls: { ca: /etc/leasehold/ca.pem, certificate: /etc/leasehold/node.pem, key: /etc/leasehold/node.key }

# API keys, for clients without a certificate: leasehold certs key NAME. Remove this line if you use none.
access: { api_keys: /etc/leasehold/keys }

# The rules that the cluster is created with. Afterwards: leasehold rules apply FILE, on any node.
rules: /etc/leasehold/rules.yaml

cluster:
  name: production
  data: /var/lib/leasehold
  # The seeds' peer listeners. The cluster bootstraps when all three have met; later nodes join through any of them.
  seeds: ['limits-1.internal:7601', 'limits-2.internal:7601', 'limits-3.internal:7601']
  peers: { listen: '0.0.0.0:7601' }
  # openssl rand -hex 32 > gossip.key, the same on every node.
  gossip: { listen: '0.0.0.0:7603', key_file: /etc/leasehold/gossip.key }
