clients: { listen: '127.63.0.3:9600' }
admin: { listen: '127.63.0.3:9602' }
rules: rules.yaml
counters: { retry_window_seconds: 3600 }
cluster:
  name: test
  node: n2
  data: n2/data
  seeds: ['127.63.0.1:9601', '127.63.0.2:9601', '127.63.0.3:9601']
  peers: { listen: '127.63.0.3:9601' }
  gossip: { listen: '127.63.0.3:9603' }
  snapshot_every: 100
  shards: 2
