clients: { listen: '127.63.0.6:9600' }
admin: { listen: '127.63.0.6:9602' }
rules: rules.yaml
counters: { retry_window_seconds: 3600 }
cluster:
  name: test
  node: n0
  data: regions/n0/data
  seeds: ['127.63.0.6:9601', '127.63.0.7:9601', '127.63.0.8:9601']
  peers: { listen: '127.63.0.6:9601' }
  gossip: { listen: '127.63.0.6:9603' }
  snapshot_every: 100
  shards: 4
  replicas: 1
  region: ap
