"""Servers and drivers for the shared cases.

A driver is a program that uses one package. It reads a JSON command per line, and prints {"result"} or
{"error", "request_id"}:

    connect                               creates the client that later commands use; its `tls` offers `alpn`
    check, peek, report, refund, reset    call it; with `expired`, Go passes a context whose deadline has passed;
                                          with `deadline_ms`, the caller gives up after that time
    reserve, settle, renew, usage         call it; reserve is cancelled when the file `block` disappears
    set_override, list_overrides, remove_override
    hold                                  works while `block` exists, sets `true_cost` and `costs`, and fails if `crash`;
                                          returns whether the reservation was lost, which ends the work
    burst                                 makes `calls` checks at once, and returns their statuses;
                                          blocks the event loop for `stall_ms` once they have started
    resolve                               makes HOST resolve to `ips`, or fail if there are none; with `stall`, a
                                          lookup in Python and Node never ends; `stall_ms` blocks Node after the next
    close                                 closes the client
    warnings                              returns what it has logged
    serve                                 starts an application behind the middleware, and returns its port

Every application has the routes POST /api/v1/login, POST /admin/login, GET /items, GET /users/{id} and
GET /myOrgs/{org}/apiKeys. They sleep for x-sleep-ms, then answer "handled" with x-status, or fail if that is "crash".
They wait while the file x-block exists. With x-stream, they stream while that file exists, and "crash" comes afterwards.
In Node and Go, a request with Upgrade gets a 101 on the bare socket, which stays open until the end user closes it.
With x-status, Node refuses it on the bare socket, as ws does, and Go calls WriteHeader first, as coder/websocket does.
With x-timeout-ms, net/http gives the request that timeout before the middleware, and answers when its context ends.
The middleware takes the attribute `user` from x-user, the cost from x-cost and the limit of the rule `tokens` from
x-limit. It skips requests with x-skip. With `stacked`, a second limiter follows, which sends x-user as `inner`.
"""

import json
import os
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPMessage
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import Any, NamedTuple

import pytest

HERE = Path(__file__).resolve().parent
RULES = str(HERE / "rules.yaml")
HOST = "leasehold.test"
BINARY = os.environ["LEASEHOLD_BIN"]
# Generous, because the machine may be busy.
TIMEOUT_SECONDS = 60

DRIVERS = {
    "python": [sys.executable, str(HERE / "driver.py")],
    "node": ["node", str(HERE.parent / "node/build/driver.js")],
    "go": [str(HERE.parent.parent / "target/clients/go-driver")],
}
CLIENTS = {"python-sync": "python", "python-async": "python", "node": "node", "go": "go"}
FRAMEWORKS = (
    dict.fromkeys(["fastapi", "flask", "django", "django-asgi", "wsgi"], "python")
    | dict.fromkeys(["express", "express4", "fastify"], "node")
    | dict.fromkeys(["net-http", "grpc", "grpc-stream"], "go")
)

cancellable = pytest.mark.parametrize("client", ["python-async", "node", "go"], indirect=True)


class DriverError(Exception):
    """The package raised or returned an error."""

    def __init__(self, message: str, request_id: str | None) -> None:
        super().__init__(message)
        self.request_id = request_id


class Driver:
    def __init__(self, language: str) -> None:
        self._process = subprocess.Popen(DRIVERS[language], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def __call__(self, do: str, **fields: object) -> Any:
        assert self._process.stdin and self._process.stdout
        print(json.dumps({"do": do, **fields}), file=self._process.stdin, flush=True)
        reply = json.loads(self._process.stdout.readline())
        if "error" in reply:
            raise DriverError(reply["error"], reply.get("request_id"))
        return reply.get("result")

    @contextmanager
    def suspended(self) -> Iterator[None]:
        """Meanwhile, the kernel queues connections to the driver's applications."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(self._process.pid, os.WUNTRACED)
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


class Response(NamedTuple):
    status: int
    headers: HTTPMessage
    body: bytes


class Subject:
    """One client or framework, used by one end user."""

    def __init__(self, driver: Driver, target: str, node: str) -> None:
        self.driver, self.target, self.node = driver, target, node
        self.user = os.urandom(8).hex()
        self.port = 0

    def connect(self, domain: str = "basic", **options: object) -> "Subject":
        defaults = {"addresses": [self.node], "on_unavailable": "deny", "timeout_ms": TIMEOUT_SECONDS * 1000}
        self.driver("connect", target=self.target, domain=domain, **(defaults | options))
        return self

    def call(self, operation: str = "check", **fields: object) -> Any:
        return self.driver(operation, **{"attributes": {"user": self.user}, **fields})

    def serve(self, **options: object) -> None:
        self.port = self.driver("serve", target=self.target, **options)

    def request(self, line: str = "GET /items", **headers: str | int | list[str]) -> Response:
        with self.start(line, **headers) as connection:
            response = connection.getresponse()
            return Response(response.status, response.headers, response.read())

    @contextmanager
    def start(self, line: str = "GET /items", **headers: str | int | list[str]) -> Iterator[HTTPConnection]:
        """Sends a request, and disconnects afterwards. A list is one header line per item."""
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT_SECONDS)) as connection:
            method, path = line.split()
            connection.putrequest(method, path, skip_host="host" in headers)
            for name, values in {"x_user": self.user, **headers}.items():
                for value in values if isinstance(values, list) else [values]:
                    connection.putheader(name.replace("_", "-"), str(value))
            connection.endheaders()
            yield connection

    def expect_remaining(self, remaining: Sequence[int], **attributes: str) -> None:
        """Middleware may settle after the response, so this polls."""
        for _ in polling(f"remaining is {remaining}"):
            if self.call("peek", attributes={"user": self.user, **attributes})["remaining"] == remaining:
                return


@contextmanager
def running(client: Subject, operation: str, block: str, **fields: object) -> Iterator[Future[Any]]:
    with ThreadPoolExecutor(1) as pool:
        try:
            yield pool.submit(client.call, operation, block=block, **fields)
        finally:
            Path(block).unlink(missing_ok=True)


def polling(what: str) -> Iterator[None]:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while time.monotonic() < deadline:
        yield
        time.sleep(0.01)
    raise AssertionError(f"gave up waiting until {what}")


@contextmanager
def reserved_address(*, hanging: bool = False) -> Iterator[str]:
    """HOST:PORT that refuses connections until a server binds it too, or that accepts them and never answers."""
    with socket.socket() as holder:
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind(("127.0.0.1", 0))
        if hanging:
            holder.listen()
        yield f"127.0.0.1:{holder.getsockname()[1]}"


@contextmanager
def server(role: str = "node", *, unix: str | None = None, admin: str | None = None, **config: object) -> Iterator[str]:
    """Runs a node or sidecar, and kills it afterwards."""
    with reserved_address() as clients, reserved_address() as unused, NamedTemporaryFile("w") as file:
        admin = admin or unused
        defaults = {
            "clients": {"listen": clients} | ({"unix": unix} if unix else {}),
            "admin": {"listen": admin, "plaintext": True},
            "log": {"level": "error"},
        }
        print(json.dumps(defaults | config), file=file, flush=True)
        process = subprocess.Popen([BINARY, role, "--config", file.name], stdout=subprocess.DEVNULL)
        try:
            for _ in polling("the server is ready"):
                assert process.poll() is None, "the server exited"
                with suppress(OSError), closing(HTTPConnection(admin, timeout=TIMEOUT_SECONDS)) as connection:
                    connection.request("GET", "/readyz")
                    if connection.getresponse().status == 200:
                        break
            yield f"{'https' if 'tls' in config else 'http'}://{clients}"
        finally:
            process.kill()
            process.wait()


class Call(NamedTuple):
    path: str
    headers: dict[str, str]
    attributes: dict[str, str]
    source_port: int
    body: dict[str, Any]


class Relay(ThreadingHTTPServer):
    """Records calls on their way to a real node. `fault` is "close", "lose reply" or "overload"."""

    request_queue_size = 128

    def __init__(self, node: str) -> None:
        super().__init__(("127.0.0.1", 0), _RelayHandler)
        self.node = node.removeprefix("http://")
        self.address = f"http://127.0.0.1:{self.server_port}"
        self.calls: list[Call] = []
        self.answered: list[str] = []
        """The paths of the calls that the node has answered."""
        self.fault = ""
        self.overloaded: bytes | None = None
        """Calls whose body contains this get a 503."""
        self.dead_ports: set[int] = set()
        """Calls from these source ports are never answered."""
        self.delays: dict[str, float] = {}
        """Seconds, by path."""
        self.refusals = 0
        """This many reservations are charged, but answered as if a failure mode had refused them."""
        self.degraded = False
        """Replies are marked as if a failure mode had decided another rule."""
        self.is_ready = True
        """If not, replies have the header that a cut-off node adds to a degraded answer."""
        self.pause = threading.Lock()
        """Calls wait while a case holds it."""
        self.tls: ssl.SSLContext | None = None
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def use_slow_tls(self, ca: str, seconds: float) -> None:
        """Serves the node certificate next to `ca`, and delays each handshake."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(ca.replace("ca.pem", "node-one.pem"), ca.replace("ca.pem", "node-one.key"))
        context.sni_callback = lambda *_: time.sleep(seconds)
        self.tls, self.address = context, self.address.replace("http:", "https:")

    def get_request(self) -> tuple[socket.socket, Any]:
        connection, peer = super().get_request()
        return self.tls.wrap_socket(connection, server_side=True) if self.tls else connection, peer

    def wait_for(self, operation: str, count: int = 1) -> Call:
        for _ in polling(f"{operation} has been called {count} times"):
            if len(calls := [call for call in self.calls if call.path == f"/v1/{operation}"]) >= count:
                break
        return calls[count - 1]


class _RelayHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Relay

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        headers = {name.lower(): value for name, value in self.headers.items()}
        sent = json.loads(body).get("attributes", {})
        first_values = dict(reversed(sent)) if isinstance(sent, list) else sent
        # Read first, so that a case which has seen this call changes only later ones.
        fault, overloaded = self.server.fault, self.server.overloaded
        self.server.calls.append(Call(self.path, headers, first_values, self.client_address[1], json.loads(body)))
        if self.client_address[1] in self.server.dead_ports:
            self.rfile.read()
            return
        if fault == "overload" or (overloaded and overloaded in body):
            self.send_error(503)
            return
        time.sleep(self.server.delays.get(self.path, 0))
        with self.server.pause, closing(HTTPConnection(self.server.node)) as connection:
            connection.request("POST", self.path, body, headers)
            response = connection.getresponse()
            content = response.read()
        self.server.answered.append(self.path)
        if self.path == "/v1/reserve" and self.server.refusals:
            self.server.refusals -= 1
            refusal = {"verdict": "unavailable", "degraded": True, "retry_after_ms": 10}
            response.status, content = 503, json.dumps(json.loads(content) | refusal).encode()
        if self.server.degraded:
            content = json.dumps(json.loads(content) | {"degraded": True}).encode()
        if not self.server.is_ready:
            response.headers["leasehold-not-ready"] = "true"
        response.headers.replace_header("content-length", str(len(content)))
        if fault != "lose reply":
            self.send_response_only(response.status)
            for name, value in response.getheaders():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(content)
        self.close_connection = bool(fault)
