"""Cases that only Python has, run without a driver."""

import asyncio
import gc
import os
import re
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
from fastapi import APIRouter, FastAPI, Request, Response
from fastapi.middleware.cors import CORSMiddleware
from fastapi.middleware.gzip import GZipMiddleware
from fastapi.responses import StreamingResponse
from starlette.requests import ClientDisconnect
from starlette.routing import Route

from harness import TIMEOUT_SECONDS, Relay, polling
from leasehold import AsyncClient, Client
from leasehold.asgi import RateLimitMiddleware


def options(address: str, domain: str, timeout: float = TIMEOUT_SECONDS) -> dict[str, Any]:
    return {"addresses": address, "domain": domain, "on_unavailable": "deny", "timeout": timeout}


def used(node: str, domain: str, user: str) -> list[int]:
    with Client(**options(node, domain)) as client:
        return [usage.used for usage in client.usage({"user": user})]


def limit(app: FastAPI, node: str, domain: str, user: str, **more: Any) -> None:
    app.add_middleware(
        RateLimitMiddleware,
        client=AsyncClient(**options(node, domain)),
        attributes=lambda _: {"user": user},
        count_if={"*": lambda status: status < 500},
        **more,
    )


def request_and_disconnect(app: FastAPI, path: str = "/") -> None:
    async def receive() -> dict[str, str]:
        return {"type": "http.disconnect"}

    async def send(_: object) -> None:
        pass

    scope = {"type": "http", "method": "GET", "path": path, "query_string": b"", "headers": []}
    asyncio.run(app(scope | {"client": ("127.0.0.1", 1)}, receive, send))


@pytest.mark.parametrize("inner", ["quotas", "bucket"])
def test_a_disconnect_does_not_hide_the_status_from_an_outer_limiter(node: str, inner: str) -> None:
    app, user = FastAPI(), uuid4().hex

    async def chunks() -> AsyncIterator[bytes]:
        yield b"."

    @app.get("/")
    async def stream() -> Response:
        return StreamingResponse(chunks())

    async def between(request: Request, call_next: Callable[[Request], Awaitable[Response]]) -> Response:
        return await call_next(request)

    limit(app, node, inner, user)
    app.middleware("http")(between)
    limit(app, node, "basic", user)
    request_and_disconnect(app)
    assert used(node, "basic", user) == [1]


def test_an_exception_after_a_disconnect_stays_charged(node: str) -> None:
    app, user = FastAPI(), uuid4().hex

    @app.get("/")
    async def read(request: Request) -> None:
        await request.body()

    limit(app, node, "basic", user)
    with suppress(ClientDisconnect):
        request_and_disconnect(app)
    assert used(node, "basic", user) == [1]


@pytest.mark.parametrize(("status", "tokens"), [(200, 1), (500, 0)])
def test_a_cost_of_none_is_one_token_under_count_if(node: str, status: int, tokens: int) -> None:
    app, user = FastAPI(), uuid4().hex
    app.routes.append(Route("/", lambda _: Response(status_code=status)))
    limit(app, node, "basic", user, cost=lambda _: None)
    request_and_disconnect(app)
    assert used(node, "basic", user) == [tokens]


def test_a_cost_of_none_waits_for_a_shapers_turn(node: str) -> None:
    user, started = uuid4().hex, time.monotonic()
    untyped: dict[str, Any] = {"cost": None}
    with Client(**options(node, "shaped")) as client:
        assert all(client.check({"user": user}, **untyped) for _ in range(3))
    assert time.monotonic() - started > 0.19


@pytest.mark.parametrize(
    ("route", "path", "expected"),
    [
        ("/items", "/items", "/items"),
        ("/items/", "/items/", "/items/"),
        ("/orgs/{org}/keys", "/orgs/1/keys", "/orgs/1/keys"),
        ("/users/{id}", "/users/7", "/users/7%0A"),
    ],
)
def test_a_final_newline_counts_only_in_a_parameter(relay: Relay, route: str, path: str, expected: str) -> None:
    app, lenient = FastAPI(), Route(route, lambda _: Response())
    # As Starlette 0.47 compiles it.
    lenient.path_regex = re.compile(lenient.path_regex.pattern.replace(r"\Z", "$"))
    app.routes.append(lenient)
    limit(app, relay.address, "basic", uuid4().hex)
    request_and_disconnect(app, path + "\n")
    assert relay.calls[0].attributes.items() >= {"path": expected, "route": route}.items()


def wrapped(app: Any) -> Any:
    return GZipMiddleware(CORSMiddleware(app))


@pytest.mark.parametrize("where", ["outer", "included", "mount", "around"])
def test_a_route_is_found_behind_other_middleware(relay: Relay, where: str) -> None:
    app: Any = FastAPI()
    inner, router, client = FastAPI(), APIRouter(), AsyncClient(**options(relay.address, "basic"))
    inner.get("/users/{id}")(lambda: None)
    mounted = wrapped(RateLimitMiddleware(inner, client) if where == "mount" else inner)
    if where == "included":
        router.mount("/v1", mounted)
        app.include_router(router)
    else:
        app.mount("/v1", mounted)
    if where == "around":
        app = RateLimitMiddleware(wrapped(app), client)
    elif where != "mount":
        app.add_middleware(RateLimitMiddleware, client=client)
    request_and_disconnect(app, "/v1/users/7")
    assert relay.calls[0].attributes.get("route") == "/v1/users/{id}"


def test_a_path_that_a_wrapped_application_lacks_has_the_route_of_its_mount(relay: Relay) -> None:
    app, inner = FastAPI(), FastAPI()
    inner.get("/users/{id}")(lambda: None)
    app.mount("/v1", wrapped(inner))
    limit(app, relay.address, "basic", uuid4().hex)
    request_and_disconnect(app, "/v1/legacy/users/7")
    assert relay.calls[0].attributes["route"] == "/v1/{path}"


def test_a_wrapped_application_of_another_framework_has_the_route_of_its_mount(relay: Relay) -> None:
    class Foreign:
        routes = ("/users/<id>",)

        async def __call__(self, *_: object) -> None:
            pass

    app = FastAPI()
    app.mount("/v1", wrapped(Foreign()))
    limit(app, relay.address, "basic", uuid4().hex)
    request_and_disconnect(app, "/v1/users/7")
    assert relay.calls[0].attributes["route"] == "/v1/{path}"


PROGRAM = """import leasehold, os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
client = leasehold.Client(sys.argv[1], domain="quotas", on_unavailable="deny", timeout=3600)
with client, client.hold({"user": sys.argv[2]}, cost=70) as hold:
    if not os.fork():
        sys.exit()
    os.wait()
    hold.cost = 12"""


def test_a_forked_child_does_not_settle_its_parents_hold(node: str) -> None:
    user = uuid4().hex
    subprocess.run([sys.executable, "-c", PROGRAM, node, user], check=True, timeout=TIMEOUT_SECONDS)
    assert used(node, "quotas", user) == [12, 0]


@pytest.mark.parametrize("fault", ["", "lose reply"])
def test_an_interrupt_cancels_the_reservation(node: str, relay: Relay, fault: str) -> None:
    user, relay.fault = uuid4().hex, fault
    command = [sys.executable, "-c", PROGRAM, f"{relay.address},{node}", user]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        with relay.pause:
            relay.wait_for("reserve")
            process.send_signal(signal.SIGINT)
            for _ in polling("the interrupt has arrived"):
                if len(relay.calls) > 1 or process.poll() is not None:
                    break
        assert process.wait(TIMEOUT_SECONDS) == -signal.SIGINT
    assert ("/v1/reserve" in relay.answered, used(node, "quotas", user)) == (True, [0, 0])


def test_a_cancelled_task_still_reports_refunds_and_settles(node: str) -> None:
    user = {"user": uuid4().hex}

    async def run() -> None:
        async with AsyncClient(node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS) as client:
            reservation = (await client.reserve(user, cost=50)).reservation
            for call in (client.settle(reservation, cost=20), client.report(user, cost=9), client.refund(user, cost=2)):
                task = asyncio.create_task(call)
                await asyncio.sleep(0)
                task.cancel()

    asyncio.run(run())
    assert used(node, "quotas", user["user"]) == [27, 0]


def test_a_settlement_is_retried_after_its_event_loop_has_ended(node: str, relay: Relay) -> None:
    user = uuid4().hex
    client = AsyncClient(relay.address, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS)

    async def job() -> None:
        async with client.hold({"user": user}, cost=70) as hold:
            hold.cost, relay.fault = 10, "overload"

    asyncio.run(job())
    relay.fault = ""
    for _ in polling("it is settled"):
        if used(node, "quotas", user) == [10, 0]:
            break


@pytest.mark.filterwarnings("ignore::ResourceWarning", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_the_connections_of_closed_event_loops_do_not_pile_up(node: str) -> None:
    client = AsyncClient(node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS)
    before = len(os.listdir("/dev/fd"))
    for _ in range(20):
        with closing(asyncio.new_event_loop()) as loop:
            loop.run_until_complete(client.peek({"user": "a"}))
    gc.collect()
    left = len(os.listdir("/dev/fd")) - before
    del client
    gc.collect()
    assert left <= 1


def test_closing_does_not_wait_for_an_interrupted_settlement(relay: Relay) -> None:
    relay.delays["/v1/settle"] = 3600
    command = [sys.executable, "-c", PROGRAM, relay.address, uuid4().hex]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as process:
        try:
            relay.wait_for("settle")
            process.send_signal(signal.SIGINT)
            assert process.wait(TIMEOUT_SECONDS) == -signal.SIGINT
        finally:
            process.kill()


def test_escaped_bytes_that_are_not_utf8_are_sent_as_latin1(relay: Relay) -> None:
    with Client(**options(relay.address, "basic")) as client:
        client.peek({"user": b"caf\xe9".decode(errors="surrogateescape"), "groups": ["\xe9\udcff"]})
    assert relay.calls[0].attributes == {"user": "caf\xe9", "groups": "\xc3\xa9\xff"}


def test_a_timeout_either_works_or_is_rejected(node: str) -> None:
    assert Client(**options(node, "basic", 2_147_483)).check({"user": uuid4().hex})
    for timeout in (1e10, sys.maxsize):
        with pytest.raises(ValueError, match="timeout: .* at most 2147483"):
            Client(**options(node, "basic", timeout))


def resolve_to(monkeypatch: pytest.MonkeyPatch, ports: list[int]) -> None:
    found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
    real = socket.getaddrinfo
    monkeypatch.setattr(
        socket, "getaddrinfo", lambda host, *rest, **_: found if host == "localhost" else real(host, *rest)
    )


def test_the_addresses_of_a_host_name_share_the_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    # With its queue full, the listener ignores further connections.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        resolve_to(monkeypatch, [full.getsockname()[1]] * 100)
        started = time.monotonic()
        assert Client(**options("http://localhost", "basic", 0.1)).check({"user": "any"}).status == 503
        assert time.monotonic() - started < 9


def test_a_host_name_needs_only_one_address_that_listens(monkeypatch: pytest.MonkeyPatch, node: str, down: str) -> None:
    resolve_to(monkeypatch, [int(address.rpartition(":")[2]) for address in (down, node)])
    with Client(**options("http://localhost", "basic")) as client:
        assert client.check({"user": uuid4().hex})


def test_an_event_loop_need_not_tell_when_a_timer_is_due(node: str) -> None:
    class Loop(asyncio.SelectorEventLoop):
        def call_later(self, *arguments: Any, **named: Any) -> Any:  # type: ignore[override]
            # As uvloop does for a delay that rounds to 0 ms.
            return SimpleNamespace(cancel=super().call_later(*arguments, **named).cancel)

    with asyncio.Runner(loop_factory=Loop) as runner:
        assert runner.run(AsyncClient(**options(node, "basic")).check({"user": uuid4().hex}))


def test_a_lookup_does_not_wait_for_the_applications_threads(node: str) -> None:
    async def check() -> None:
        loop, done = asyncio.get_running_loop(), threading.Event()
        loop.set_default_executor(ThreadPoolExecutor(1))
        loop.run_in_executor(None, done.wait)
        try:
            client = AsyncClient(**options(node.replace("127.0.0.1", "localhost"), "basic", 5))
            assert await client.check({"user": uuid4().hex})
        finally:
            done.set()

    asyncio.run(check())


def status_of_a_check(client: Client | AsyncClient) -> int:
    if isinstance(client, AsyncClient):
        return asyncio.run(client.check({"user": uuid4().hex})).status
    with client:
        return client.check({"user": uuid4().hex}).status


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_tls_context_without_http2_is_left_unchanged(kind: Any, secure: dict[str, Any]) -> None:
    address, context = secure["addresses"][0], ssl.create_default_context(cafile=secure["tls"]["ca"])
    assert status_of_a_check(kind(**options(address, "basic"), tls=context, api_key=secure["api_key"])) == 200
    # A server of another protocol may refuse a handshake that offers only HTTP/1.1.
    plain = socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2])))
    with context.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
        assert connection.selected_alpn_protocol() is None


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_a_tls_context_may_start_to_offer_http2(kind: Any, secure: dict[str, Any]) -> None:
    context = ssl.create_default_context(cafile=secure["tls"]["ca"])
    client = kind(**options(secure["addresses"][0], "basic"), tls=context, api_key=secure["api_key"])
    # As httpx does before each of its connections.
    context.set_alpn_protocols(["http/1.1", "h2"])
    assert status_of_a_check(client) == 200
