"""Two replicas with the variables and certificates of Envoy Gateway's pod, between go-control-plane and a real Envoy."""

import json
import socket
import ssl
import subprocess
from pathlib import Path

from support import LEASEHOLD, REPOSITORY, Lab, fetch, has_limit, hit, is_up, open_lab, per_user, run, wait

DOMAIN = "/".join(["a-long-kubernetes-name" * 3] * 5)
REPLICAS = ["127.0.0.2:8080", "127.0.0.3:8080"]
VARIABLES = """
CONFIG_TYPE=GRPC_XDS_SOTW CONFIG_GRPC_XDS_SERVER_URL=localhost:18001 CONFIG_GRPC_XDS_NODE_ID=envoy-ratelimit
CONFIG_GRPC_XDS_SERVER_USE_TLS=true CONFIG_GRPC_XDS_SERVER_TLS_CACERT=ca.crt FORCE_START_WITHOUT_INITIAL_CONFIG=true
CONFIG_GRPC_XDS_CLIENT_TLS_CERT=tls.crt CONFIG_GRPC_XDS_CLIENT_TLS_KEY=tls.key
GRPC_SERVER_USE_TLS=true GRPC_SERVER_TLS_CERT=tls.crt GRPC_SERVER_TLS_KEY=tls.key
GRPC_CLIENT_TLS_CACERT=ca.crt GRPC_CLIENT_TLS_SAN=*.envoy-gateway-system
RUNTIME_ROOT=/data REDIS_URL=unused:6379 DEBUG_PORT=0 LEASEHOLD_UPSTREAM=127.0.0.1:7600 GRPC_MAX_CONNECTION_AGE=300ms
"""
ENVOY_TLS = """\
      - lb_endpoints: [{ endpoint: { address: { socket_address: { address: 127.0.0.3, port_value: 8081 } } } }]
    transport_socket:
      name: tls
      typed_config:
        "@type": type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.UpstreamTlsContext
        common_tls_context:
          tls_params: { tls_maximum_protocol_version: TLSv1_3 }
          tls_certificates: [{ certificate_chain: { filename: envoy.crt }, private_key: { filename: envoy.key } }]
          validation_context: { trusted_ca: { filename: ca.crt } }
"""


def issue(name: str, host: str = "") -> None:
    run("openssl", "genrsa", "-traditional", "-out", f"{name}.key", "2048")
    leaf = (
        f"-CA ca.crt -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:{host}" if host else ""
    )
    run("openssl", *f"req -x509 -key {name}.key -subj /CN={name} -out {name}.crt {leaf}".split())


def start_replica(lab: Lab, host: str, **more: str) -> None:
    variables = VARIABLES.split() + [f"{name}={value}" for name, value in more.items()]
    lab.spawn(host, "env", *variables, LEASEHOLD, "ratelimit", HOST=host, GRPC_HOST=host)
    wait("healthy without rules", is_up, f"{host}:8080")


def push(server: subprocess.Popen[bytes], *configs: object) -> None:
    assert server.stdin
    server.stdin.write(json.dumps(configs).encode())
    server.stdin.flush()


def wait_for_limit(requests: int | None) -> None:
    for replica in REPLICAS:
        wait(f"a limit of {requests}", has_limit, replica, requests, DOMAIN)


def admitted(requests: int) -> int:
    statuses = [fetch("127.0.0.1:10000", "/", user="ann")[0] for _ in range(requests)]
    assert set(statuses) <= {200, 429}, statuses
    return statuses.count(200)


def speaks_http2(host: str, server_name: str, certificate: str = "") -> bool:
    """Connects without ALPN, and looks for the server's SETTINGS frame."""
    context = ssl.create_default_context(cafile="ca.crt")
    if certificate:
        context.load_cert_chain(f"{certificate}.crt", f"{certificate}.key")
    try:
        with context.wrap_socket(socket.create_connection((host, 8081), 30), server_hostname=server_name) as stream:
            return stream.recv(9)[3:4] == b"\x04"
    except OSError:
        return False


def check_rules(lab: Lab) -> None:
    xds, odd = lab.spawn("xds", "xds"), 'a "b"\\ #: é\n'
    blocked = {"key": "user", "value": odd, "rate_limit": {"unit": "WEEK"}, "metadata": {"a": [1, None, {"b": True}]}}
    push(xds, per_user(3, DOMAIN), {"domain": "odd", "descriptors": [blocked]})
    wait_for_limit(3)
    assert hit(REPLICAS[0], odd, "odd")["currentLimit"] == {"unit": "WEEK"}
    assert admitted(200) == 3
    push(xds, per_user(1000, DOMAIN), {"domain": "bad", "descriptors": [{"value": "no key"}]})
    wait("a NACK", lambda: "version=1 refused=true" in lab.log("xds"))
    xds.kill()
    xds.wait()
    assert admitted(10) == 0
    xds = lab.spawn("xds", "xds")
    push(xds, per_user(215, DOMAIN))
    wait_for_limit(215)
    assert admitted(20) == 5
    push(xds)
    wait_for_limit(None)
    print("ok: 3 of 200 pass at a limit of 3; a NACK, a restarted server and an empty set")


def check_certificates(lab: Lab) -> None:
    issue("tls", "renewed")
    wait("the renewed certificate", speaks_http2, "127.0.0.2", "renewed", "envoy")
    assert not speaks_http2("127.0.0.2", "renewed", "xds")
    start_replica(lab, "127.0.0.4", GRPC_CLIENT_TLS_SAN="localhost", CONFIG_GRPC_XDS_SERVER_TLS_SAN="other")
    assert [speaks_http2("127.0.0.4", "renewed", name) for name in ("xds", "tls", "")] == [True, False, False]
    wait("the refusal of the xDS server's name", lambda: "not valid for name" in lab.log("127.0.0.4"))
    print("ok: certificates are reloaded, and names are verified")


def main() -> None:
    with open_lab() as lab:
        wildcard = "*.envoy-gateway-system"
        for name, host in ("ca", ""), ("xds", "localhost"), ("tls", wildcard), ("envoy", wildcard):
            issue(name, host)
        for replica in REPLICAS:
            start_replica(lab, replica.split(":")[0])
        lab.spawn("node", LEASEHOLD, "dev")
        lab.spawn("application", "python3", "-m", "http.server", "--bind", "127.0.0.1", "8080")
        config = (REPOSITORY / "tests/it/ratelimit/envoy.yaml").read_text().replace("domain: edge", f"domain: {DOMAIN}")
        Path("envoy.yaml").write_text(config.replace("1, port_value: 8081", "2, port_value: 8081") + ENVOY_TLS)
        lab.spawn("envoy", "envoy", "--concurrency", "1", "--disable-hot-restart", "-c", "envoy.yaml")
        wait("the application", is_up, "127.0.0.1:8080", "/")
        wait("Envoy", fetch, "127.0.0.1:10000", "/")
        check_rules(lab)
        check_certificates(lab)


if __name__ == "__main__":
    main()
