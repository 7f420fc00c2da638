# Traefik's dynamic configuration.
#
# Traefik enforces no timeout on a check, and shows RateLimit headers on refusals only.
http:
  middlewares:
    leasehold:
      # Traefik sends a refusal to the client, with its Retry-After. It fails closed (500) when Leasehold is down.
      forwardAuth:
        address: http://127.0.0.1:7600/v1/authorize?domain=traefik&timeout_ms=100
        # Only what the rules use: never the client's Authorization or cookies. Traefik adds X-Forwarded-* itself.
        authRequestHeaders: [X-Api-Key]
        trustForwardHeader: false

  routers:
    application:
      rule: PathPrefix(`/`)
      middlewares: [leasehold]
      service: application

  services:
    application:
      loadBalancer:
        servers:
          - url: http://127.0.0.1:8080
