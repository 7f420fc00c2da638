# A service, Envoy in front of it and a Leasehold sidecar, in one network namespace as in a pod. The nodes are elsewhere.
name: shop

services:
  service:
    # Yours, listening on 127.0.0.1:8080.
    image: ghcr.io/example/shop:1
    ports: ["10000:10000"]

  envoy:
    image: envoyproxy/envoy:v1.36-latest
    network_mode: "service:service"
    command: [envoy, --config-path, /etc/envoy/envoy.yaml]
    volumes:
      - ./envoy.yaml:/etc/envoy/envoy.yaml:ro
      - socket:/run/leasehold
    depends_on: [edge]

  edge:
    # Built from this repository; see deploy/README.md.
    image: leasehold:latest
    network_mode: "service:service"
    command: [leasehold, edge, --config, /etc/leasehold/edge.yaml]
    volumes:
      - ./edge.yaml:/etc/leasehold/edge.yaml:ro
      - socket:/run/leasehold
      - rules-cache:/var/lib/leasehold
    # The image's own health check probes a node's admin port.
    healthcheck:
      test: [CMD, leasehold, health, --this-node, --admin, "http://127.0.0.1:7682"]
    # Longer than drain_seconds: unused tokens are returned to the nodes first.
    stop_grace_period: 15s
    restart: unless-stopped

volumes:
  rules-cache:
  socket:
