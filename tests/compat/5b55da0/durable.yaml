clients: { listen: '127.63.0.4:9600' }
admin: { listen: '127.63.0.4:9602' }
rules: rules.yaml
data: data
