# A token budget per API key in front of an OpenAI-compatible server. Written for Envoy 1.40.
#
#   client -> 127.0.0.1:10000 (Envoy) -> 127.0.0.1:8080 (the model)
#                  |
#                  +-> 127.0.0.1:7600 (Leasehold: a check before the request, a report after the response)
#
# Envoy logs "Invalid hits_addend" for each response without usage, and warns that sse_to_metadata is unfinished. Remove that
# filter if you do not stream. Of several API keys, the first counts.
static_resources:
  listeners:
  - name: ingress
    address:
      socket_address: { address: 127.0.0.1, port_value: 10000 }
    filter_chains:
    - filters:
      - name: envoy.filters.network.http_connection_manager
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.filters.network.http_connection_manager.v3.HttpConnectionManager
          stat_prefix: llm
          http_filters:
          - name: envoy.filters.http.ratelimit
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimit
              domain: llm
              timeout: 0.25s
              failure_mode_deny: true           # Leasehold is down: refuse, because tokens cost money
              status_on_error: { code: ServiceUnavailable }
              rate_limit_service:
                transport_api_version: V3
                grpc_service:
                  envoy_grpc: { cluster_name: leasehold }
          # These two copy usage.total_tokens from a JSON response or an event stream into the metadata llm:tokens.
          - name: envoy.filters.http.json_to_metadata
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.json_to_metadata.v3.JsonToMetadata
              response_rules:
                allow_content_types_regex: { regex: "application/json.*" }
                rules:
                - selectors: [{ key: usage }, { key: total_tokens }]
                  on_present: { metadata_namespace: llm, key: tokens, type: NUMBER }
          - name: envoy.filters.http.sse_to_metadata
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.sse_to_metadata.v3.SseToMetadata
              response_rules:
                content_parser:
                  name: envoy.content_parsers.json
                  typed_config:
                    "@type": type.googleapis.com/envoy.extensions.content_parsers.json.v3.JsonContentParser
                    rules:
                    - rule:
                        selectors: [{ key: usage }, { key: total_tokens }]
                        on_present: { metadata_namespace: llm, key: tokens, type: NUMBER }
          - name: envoy.filters.http.router
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.router.v3.Router
          route_config:
            virtual_hosts:
            - name: all
              domains: ["*"]
              routes:
              - match:
                  prefix: "/"
                  headers: [{ name: x-api-key, present_match: true }]
                route: { cluster: model, timeout: 600s }
                request_headers_to_remove: [accept-encoding]    # Envoy cannot read usage from a compressed response
                typed_per_filter_config:
                  envoy.filters.http.ratelimit:
                    "@type": type.googleapis.com/envoy.extensions.filters.http.ratelimit.v3.RateLimitPerRoute
                    rate_limits:
                    - actions:
                      - generic_key: { descriptor_key: budget, descriptor_value: requests }
                      - request_headers: { header_name: x-api-key, descriptor_key: api_key }
                    # Before the request: is a token left? This charges nothing.
                    - actions: &tokens
                      - generic_key: { descriptor_key: budget, descriptor_value: tokens }
                      - request_headers: { header_name: x-api-key, descriptor_key: api_key }
                      hits_addend: { number: 0 }
                    # After the response: report what the model used.
                    - actions: *tokens
                      hits_addend: { format: "%DYNAMIC_METADATA(llm:tokens)%" }
                      apply_on_stream_done: true
              # Without a key there is no budget to charge.
              - match: { prefix: "/" }
                direct_response: { status: 401 }

  clusters:
  - name: model
    type: STATIC
    connect_timeout: 1s
    load_assignment:
      cluster_name: model
      endpoints:
      - lb_endpoints:
        - endpoint:
            address:
              socket_address: { address: 127.0.0.1, port_value: 8080 }

  - name: leasehold
    type: STATIC
    connect_timeout: 0.25s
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
              socket_address: { address: 127.0.0.1, port_value: 7600 }
