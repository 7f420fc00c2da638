# The image: the one binary, run by a user of its own. From the repository's root:
#
#   docker build -f deploy/Dockerfile -t leasehold:latest .
#
# To package a binary that you already have, as DIR/out/leasehold, add --build-context build=DIR.
ARG BUILD_IMAGE=docker.io/library/rust:1.95-slim-trixie
ARG RUNTIME_IMAGE=docker.io/library/debian:trixie-slim

FROM ${BUILD_IMAGE} AS build
WORKDIR /src
COPY . .
# The registry and what was compiled before stay with the builder, not in the image.
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked --bin leasehold \
 && install -D target/dist/leasehold /out/leasehold

FROM ${RUNTIME_IMAGE}
RUN useradd --system --uid 10001 --user-group --home-dir /var/lib/leasehold --shell /usr/sbin/nologin leasehold \
 && install -d -o leasehold -g leasehold -m 0700 /var/lib/leasehold \
 && install -d -o leasehold -g leasehold -m 0755 /run/leasehold
COPY --from=build /out/leasehold /usr/local/bin/leasehold
# What manifests for envoyproxy/ratelimit run.
RUN ln -s /usr/local/bin/leasehold /bin/ratelimit
# By number, so that Kubernetes sees that it isn't root.
USER 10001:10001
VOLUME ["/var/lib/leasehold"]
# Clients, nodes, operators, gossip; clients and operators of a sidecar.
EXPOSE 7600/tcp 7601/tcp 7602/tcp 7603/udp 7680/tcp 7682/tcp
STOPSIGNAL SIGTERM
# Checks only this node, because a restart cannot bring back others. A sidecar's manifest has its own check. With mTLS,
# set LEASEHOLD_CA, LEASEHOLD_CERT and LEASEHOLD_KEY to an observer's files.
HEALTHCHECK --interval=10s --timeout=5s --start-period=60s --retries=3 CMD ["leasehold", "health", "--this-node"]
# A node, unless the container is set up for envoyproxy/ratelimit, whose manifests need no command.
CMD if [ -n "$RUNTIME_ROOT$CONFIG_TYPE" ] || [ -d /srv/runtime_data ]; then exec leasehold ratelimit; fi; \
    exec leasehold node --config /etc/leasehold/node.yaml
