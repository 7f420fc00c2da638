# Envoy in front of a service, checking every request with the sidecar beside it, over a socket file.
#
#   client -> :10000 (Envoy) -> 127.0.0.1:8080 (your service)
#                |
#                +-> /run/leasehold/edge.sock (leasehold edge: ShouldRateLimit over gRPC)
#
# Written for Envoy 1.40; everything used here exists since 1.33. What is limited: ../envoy/rules.yaml, on the nodes.
admin:
  address:
    socket_address: { address: 127.0.0.1, port_value: 9901 }

static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 0.0.0.0, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: ingress
          # The client is whoever connects. Behind another proxy, set xff_num_trusted_hops instead.
          use_remote_address: true
          # Without these, //login, /x/../login and /%2Flogin miss the /login route and its limit.
          normalize_path: true
          merge_slashes: true
          path_with_escaped_slashes_action: UNESCAPE_AND_FORWARD
          upgrade_configs: [{ upgrade_type: websocket }]
          http_filters:
          - name: envoy.filters.http.ratelimit
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit
              domain: envoy                     # the `domain:` of rules.yaml
              timeout: 0.1s                     # Envoy's own default is 20 ms
              failure_mode_deny: false          # fail open when the sidecar is down; true answers 500
              enable_x_ratelimit_headers: DRAFT_VERSION_03
              rate_limit_service:
                transport_api_version: V3
                grpc_service:
                  timeout: 0.1s
                  envoy_grpc: { cluster_name: leasehold }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            name: local
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              # Each route sends one descriptor, whose entries are the attributes that rules.yaml names. Descriptors are
              # matched separately, so a second one without the key would count as a request without a key.
              #
              # A prefix would also take /login.css. Applications may ignore case, a trailing slash and ;parameters.
              - match: { safe_regex: { regex: "(?i)(/;[^/]*)*/login/?(;.*)?" } }
                route:
                  cluster: application
                  rate_limits:
                  - actions:
                    - request_headers: { header_name: ':method', descriptor_key: method }
                    - generic_key: { descriptor_key: path, descriptor_value: /login }
                    - remote_address: {}
                    # Without skip_if_absent, a request that lacks the header would not be checked at all.
                    - &api_key
                      request_headers: { header_name: x-api-key, descriptor_key: api_key, skip_if_absent: true }
              - match: { prefix: "/" }
                route:
                  cluster: application
                  rate_limits:
                  - actions:
                    - request_headers: { header_name: ':method', descriptor_key: method }
                    - remote_address: {}
                    - *api_key

  clusters:
  - name: application
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: application
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 8080 }

  - name: leasehold
    type: STATIC
    connect_timeout: 0.25s
    # Checks beyond these bounds (1,024 by default) fail open.
    circuit_breakers:
      thresholds: [{ max_requests: 8192, max_pending_requests: 8192 }]
    typed_extension_protocol_options:
      envoy.extensions.upstreams.http.v3.HttpProtocolOptions:
        "@type": type.googleapis.com/envoy.extensions.upstreams.http.v3.HttpProtocolOptions
        explicit_http_config:
          http2_protocol_options: {}            # gRPC needs HTTP/2
    load_assignment:
      cluster_name: leasehold
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              pipe: { path: /run/leasehold/edge.sock }
