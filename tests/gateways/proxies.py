"""The proxy examples of deploy/ treat the same requests alike. Each runs on its documented ports."""

import contextlib
import http.client
import shutil
import socket
import threading
import unittest
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

from support import LEASEHOLD, REPOSITORY, is_up, open_lab, run, wait


class Example(NamedTuple):
    port: int
    command: list[str]


ENVOY = Example(10000, ["envoy", "--concurrency", "1", "--disable-hot-restart", "-c", "envoy.yaml"])
NGINX = ["nginx", "-p", ".", "-e", "stderr", "-c", "nginx.conf", "-g", "daemon off; master_process off;"]
EXAMPLES = {
    "envoy": ENVOY,
    "edge": ENVOY,
    "nginx": Example(10080, NGINX),
    "caddy": Example(10081, ["caddy", "run"]),
    "haproxy": Example(10082, ["haproxy", "-f", "haproxy.cfg"]),
    "traefik": Example(10083, ["traefik", "--configFile", "traefik.yaml"]),
}
ENVOYS = ["envoy", "edge"]

# Nothing refills during a test, a busy machine is no reason to fail open, and clients connect over IPv6.
EDITS = {
    "3/5s": "3/hour",
    "2/second": "2/hour",
    "timeout: 0.1s": "timeout: 10s",
    "0.25s": "10s",
    "timeout_ms=100": "timeout_ms=10000",
    " 100ms": " 10000ms",
    "127.0.0.1:1008": "[::1]:1008",
    "address: [::1]:10083": "address: '[::1]:10083'",
    "bind 127.0.0.1\n": "bind [::1]\n",
    "127.0.0.1, port_value: 10000": "'::1', port_value: 10000",
    "0.0.0.0, port_value: 10000": "'::1', port_value: 10000",
    "pipe: { path: /run/leasehold/edge.sock }": "socket_address: { address: 127.0.0.1, port_value: 7600 }",
}
ONE_NETWORK = [f"fd00::{host}" for host in range(1, 5)]
OTHER_NETWORK = "fd00:0:0:1::1"


class Application(BaseHTTPRequestHandler):
    """Answers with the status in x-status."""

    def do_GET(self) -> None:
        self.send_response(int(self.headers.get("x-status", 200)))
        self.send_header("content-length", "0")
        self.end_headers()

    do_HEAD = do_OPTIONS = do_GET

    def log_message(self, format: str, *arguments: object) -> None:
        pass


class Proxy(NamedTuple):
    port: int

    def send(self, line: str, source: str = "::1", **headers: str) -> http.client.HTTPResponse:
        headers = {"host": "a", **headers}
        fields = "".join(f"{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
        with socket.create_connection(("::1", self.port), 30, (source, 0)) as connection:
            connection.sendall(f"{line} HTTP/1.1\r\n{fields}\r\n".encode("latin-1"))
            with http.client.HTTPResponse(connection) as response:
                response.begin()
                return response

    def statuses(self, *lines: str, **headers: str) -> list[int]:
        return [self.send(line, **headers).status for line in lines]


@contextlib.contextmanager
def own_addresses() -> Iterator[None]:
    """Takes the interface down afterwards, which removes them, as `open_lab` expects."""
    for address in [*ONE_NETWORK, OTHER_NETWORK]:
        run("ip", "address", "add", address, "dev", "lo", "nodad")
    try:
        yield
    finally:
        run("ip", "link", "set", "lo", "down")


@contextlib.contextmanager
def start(name: str, rule: str = "", absent: str = "") -> Iterator[Proxy]:
    """An example with one more `rule`, or with `absent` on its rule `per-key`."""
    example = EXAMPLES[name]
    with open_lab() as lab, own_addresses(), ThreadingHTTPServer(("127.0.0.1", 8080), Application) as application:
        # The sidecar's example uses Envoy's rules.
        for folder in ("envoy", name):
            shutil.copytree(REPOSITORY / "deploy" / folder, lab.folder, dirs_exist_ok=True)
        for file in lab.folder.iterdir():
            text = file.read_text()
            for shipped, edited in EDITS.items():
                text = text.replace(shipped, edited)
            file.write_text(text)
        rules = lab.folder / "rules.yaml"
        per_key = f"per: [api_key]\n    absent: {absent}" if absent else "per: [api_key]"
        rules.write_text(rules.read_text().replace("per: [api_key]", per_key) + (rule and f"  - {rule}\n"))
        (lab.folder / "tmp").mkdir()
        threading.Thread(target=application.serve_forever, args=[0.01], daemon=True).start()
        try:
            lab.spawn("leasehold", LEASEHOLD, "dev", "--rules", rules)
            wait("Leasehold is ready", is_up, "127.0.0.1:7602", "/readyz")
            lab.spawn(name, *example.command, XDG_CONFIG_HOME=str(lab.folder), XDG_DATA_HOME=str(lab.folder))
            proxy = Proxy(example.port)
            # Traefik listens before it has loaded its routes.
            wait(f"{name} is ready", lambda: proxy.send("GET /", x_api_key="probe").status != 404)
            yield proxy
        finally:
            application.shutdown()


class Examples(unittest.TestCase):
    def test_only_the_login_path_counts_as_a_login(self) -> None:
        for name in EXAMPLES:
            with self.subTest(name), start(name) as proxy:
                others = ["GET /login.css", "GET /logins", "GET /login/logo.png"]
                self.assertEqual(proxy.statuses(*others, *["GET /login"] * 3, *others), [200] * 9)
                spellings = ["/login", "/login?a=/b", "/login;a", "//login", "/%6cogin", "http://a/login"]
                self.assertEqual(proxy.statuses(*(f"GET {path}" for path in spellings)), [429] * 6)
                self.assertIn(proxy.send("GET /login;\xff").status, (400, 429))

    def test_an_ipv6_network_has_one_limit(self) -> None:
        for name in EXAMPLES:
            with self.subTest(name), start(name) as proxy:
                statuses = [proxy.send("GET /login", source).status for source in [*ONE_NETWORK, OTHER_NETWORK]]
                self.assertEqual(statuses, [200, 200, 200, 429, 200])

    def test_absent_deny_refuses_only_requests_without_a_key(self) -> None:
        for name in EXAMPLES:
            with self.subTest(name), start(name, absent="deny") as proxy:
                self.assertEqual(proxy.statuses("GET /", "GET /login", x_api_key="a"), [200, 200])
                self.assertEqual(proxy.statuses("GET /", "GET /login"), [429, 429])

    def test_absent_share_counts_only_requests_without_a_key_together(self) -> None:
        for name in EXAMPLES:
            with self.subTest(name), start(name, absent="share") as proxy:
                self.assertEqual(proxy.statuses(*["GET /"] * 11), [200] * 10 + [429])
                self.assertEqual(proxy.statuses("GET /login", *["GET /"] * 10, x_api_key="a"), [200] * 10 + [429])

    def test_a_request_without_a_key_counts_by_its_address(self) -> None:
        for name in ENVOYS:
            with self.subTest(name), start(name, "{ name: few, per: [remote_address], limit: 12/hour }") as proxy:
                self.assertEqual([proxy.send("GET /", OTHER_NETWORK).status for _ in range(13)], [200] * 12 + [429])

    def test_the_applications_errors_have_limit_headers(self) -> None:
        # Traefik cannot copy headers from the check to an admitted response.
        for name in [name for name in EXAMPLES if name != "traefik"]:
            expected = ["x-ratelimit-limit"] if name in ENVOYS else ["ratelimit", "ratelimit-policy"]
            with self.subTest(name), start(name) as proxy:
                for status in (200, 401, 403, 404, 500, 503):
                    response = proxy.send("GET /", x_status=str(status))
                    counts = [len(response.headers.get_all(header, [])) for header in expected]
                    self.assertEqual((response.status, counts), (status, [1] * len(expected)))

    def test_a_target_without_a_path_is_no_outage(self) -> None:
        for name in EXAMPLES:
            with self.subTest(name), start(name) as proxy:
                for line in ("OPTIONS *", "GET http://a", "GET http://a?b", "GET login"):
                    self.assertLess(proxy.send(line).status, 500, line)

    def test_haproxy_counts_a_target_without_a_path_as_the_root(self) -> None:
        with start("haproxy", "{ name: root, when: { path: / }, per: [ip], limit: 3/hour }") as proxy:
            lines = ["OPTIONS *", "GET http://a", "GET /", "GET /", "GET http://a/b", "GET login"]
            statuses = [proxy.send(line, OTHER_NETWORK).status for line in lines]
            self.assertEqual(statuses, [200, 200, 200, 429, 200, 400])
            # Some routers take an asterisk for the first slash.
            self.assertEqual(proxy.statuses(*["GET /login"] * 3, "GET *login"), [200, 200, 200, 429])

    def test_haproxy_lets_no_malformed_target_or_host_escape_a_rule(self) -> None:
        with start("haproxy", "{ name: closed, when: { path: [/closed, /a/closed] }, limit: blocked }") as proxy:
            self.assertEqual(proxy.statuses("GET a/closed", "GET a/open"), [429, 200])
            self.assertEqual(proxy.statuses("GET closed", host="closed"), [429])
            self.assertIn(proxy.send("GET http:/closed", host="http:").status, (400, 429))
            self.assertEqual(proxy.statuses("GET /", host="a:1@b"), [400])

    def test_a_list_of_methods_covers_head(self) -> None:
        for name in EXAMPLES:
            rule = "{ name: reads, when: { method: [GET, HEAD], api_key: reader }, limit: 2/hour }"
            with self.subTest(name), start(name, rule) as proxy:
                statuses = proxy.statuses("GET /", "HEAD /", "HEAD /", "GET /", "OPTIONS /", x_api_key="reader")
                self.assertEqual(statuses, [200, 200, 429, 429, 200])


if __name__ == "__main__":
    unittest.main(verbosity=2)
