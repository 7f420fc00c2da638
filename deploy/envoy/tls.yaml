    # mTLS for the `leasehold` cluster, which envoy.yaml ends with: cat envoy.yaml tls.yaml > envoy-tls.yaml
    transport_socket:
      name: envoy.transport_sockets.tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context:
          # Leasehold requires TLS 1.3. By default Envoy offers only 1.2 to upstreams, and every check fails open.
          tls_params: { tls_maximum_protocol_version: TLSv1_3 }
          alpn_protocols: [h2]
          tls_certificate_sds_secret_configs:
          - { name: leasehold, sds_config: { path_config_source: { path: ./certificate.yaml } } }
          validation_context:
            trusted_ca: { filename: certs/ca.pem }
            match_typed_subject_alt_names:
            - { san_type: URI, matcher: { prefix: "leasehold://example/node/" } }
# Envoy loads secrets only if it has a name.
node: { id: envoy, cluster: envoy }
