# Envoy's client certificate, which tls.yaml names. Envoy reloads a renewed certificate only from a secret like this one.
resources:
- "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret
  name: leasehold
  tls_certificate:
    certificate_chain: { filename: certs/edge-envoy.pem }
    private_key: { filename: certs/edge-envoy.key }
    watched_directory: { path: certs/ }
