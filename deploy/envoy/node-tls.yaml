# The node of the Envoy TLS example. docs/proxies.md has the commands that create the certificates.
clients: { listen: "127.0.0.1:7600" }
admin: { listen: "127.0.0.1:7602", plaintext: true }
rules: rules.yaml
tls: { ca: certs/ca.pem, certificate: certs/node-limits.pem, key: certs/node-limits.key }
