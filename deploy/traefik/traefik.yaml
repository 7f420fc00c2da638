# Traefik in front of an application, checking every request with Leasehold. The middleware is in routes.yaml.
#
#   client -> 127.0.0.1:10083 (Traefik) -> 127.0.0.1:8080 (your application)
#                  |
#                  +-> 127.0.0.1:7600/v1/authorize (Leasehold)
global:
  checkNewVersion: false
  sendAnonymousUsage: false

entryPoints:
  ingress:
    address: 127.0.0.1:10083

providers:
  file:
    filename: routes.yaml
