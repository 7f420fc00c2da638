# A cluster of three, a service behind Envoy with a sidecar beside it, and Prometheus; to try out on one machine, so nothing is
# encrypted between containers. The sidecar and Envoy are those of deploy/edge.
#
#   openssl rand -hex 32 > deploy/compose/gossip.key
#   docker build -f deploy/Dockerfile -t leasehold:latest .
#   docker compose -f deploy/compose.yaml up
#   curl -i localhost:10000/login
name: leasehold

x-node: &node
  image: leasehold:latest
  build: { context: .., dockerfile: deploy/Dockerfile }
  # Longer than handing over and drain_seconds.
  stop_grace_period: 30s
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  configs:
  - { source: node, target: /etc/leasehold/node.yaml }
  - { source: rules, target: /etc/leasehold/rules.yaml }
  secrets:
  - { source: gossip, target: /etc/leasehold/gossip.key }

services:
  leasehold-0:
    <<: *node
    # A container's host name is its node's.
    hostname: leasehold-0
    volumes: ["data-0:/var/lib/leasehold"]
    ports: ["127.0.0.1:7600:7600"]
  leasehold-1:
    <<: *node
    hostname: leasehold-1
    volumes: ["data-1:/var/lib/leasehold"]
  leasehold-2:
    <<: *node
    hostname: leasehold-2
    volumes: ["data-2:/var/lib/leasehold"]

  # In place of yours: it answers with what it was asked, on 127.0.0.1:8080.
  service:
    image: docker.io/traefik/whoami:v1.11
    command: ["--port", "8080"]
    ports: ["127.0.0.1:10000:10000"]

  envoy:
    image: docker.io/envoyproxy/envoy:v1.36-latest
    network_mode: "service:service"
    command: [envoy, --config-path, /etc/envoy/envoy.yaml]
    configs:
    - { source: envoy, target: /etc/envoy/envoy.yaml }
    volumes: ["socket:/run/leasehold"]
    depends_on:
      edge: { condition: service_healthy }

  edge:
    image: leasehold:latest
    network_mode: "service:service"
    command: [leasehold, edge, --config, /etc/leasehold/edge.yaml]
    configs:
    - { source: edge, target: /etc/leasehold/edge.yaml }
    volumes: ["socket:/run/leasehold", "rules-cache:/var/lib/leasehold"]
    # Longer than drain_seconds: what is held goes back to the nodes first.
    stop_grace_period: 15s
    restart: unless-stopped
    healthcheck:
      test: [CMD, leasehold, health, --this-node, --admin, "http://127.0.0.1:7682"]
      interval: 2s
      timeout: 2s
      retries: 30
    depends_on: [leasehold-0, leasehold-1, leasehold-2]

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    command: ["--config.file=/etc/prometheus/prometheus.yaml"]
    configs:
    - { source: prometheus, target: /etc/prometheus/prometheus.yaml }
    - { source: alerts, target: /etc/prometheus/alerts.yaml }
    ports: ["127.0.0.1:9090:9090"]

configs:
  node: { file: ./compose/node.yaml }
  rules: { file: ./envoy/rules.yaml }
  envoy: { file: ./edge/envoy.yaml }
  edge: { file: ./edge/edge.yaml }
  prometheus: { file: ./compose/prometheus.yaml }
  alerts: { file: ./prometheus/alerts.yaml }

secrets:
  gossip: { file: ./compose/gossip.key }

volumes:
  data-0: {}
  data-1: {}
  data-2: {}
  rules-cache: {}
  socket: {}
