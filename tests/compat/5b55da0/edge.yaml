clients: { listen: '127.63.0.5:9600' }
admin: { listen: '127.63.0.5:9602' }
upstreams: ['http://127.63.0.1:9600']
rules: { cache: rules.cache }
wallet: { patience_ms: 5000 }
