# A node of a cluster in several regions. The file is the same on every machine; REGION and ZONE come from the environment.
clients: { listen: '0.0.0.0:7600' }
admin: { listen: '0.0.0.0:7602' }
tls: { ca: /etc/leasehold/ca.pem, certificate: /etc/leasehold/node.pem, key: /etc/leasehold/node.key }
rules: /etc/leasehold/rules.yaml

cluster:
  name: production
  data: /var/lib/leasehold
  region: ${REGION}
  zone: ${ZONE}
  # The first region's nodes. The nodes of every other region join through them.
  seeds: ['eu-1.internal:7601', 'eu-2.internal:7601', 'eu-3.internal:7601']
  peers: { listen: '0.0.0.0:7601' }
  gossip: { listen: '0.0.0.0:7603', key_file: /etc/leasehold/gossip.key }
