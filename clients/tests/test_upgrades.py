"""WebSocket handshakes, and handlers that need more than a plain response."""

import asyncio
import subprocess
from contextlib import suppress
from typing import Any

import flask
import pytest

from harness import HERE, TIMEOUT_SECONDS, Relay, Subject
from leasehold import AsyncClient, Client
from leasehold.asgi import RateLimitMiddleware
from leasehold.flask import rate_limit

UPGRADE = {"connection": "upgrade", "upgrade": "websocket"}
NODE = ["express", "express4", "fastify"]

upgrading = pytest.mark.parametrize("app", [*NODE, "net-http"], indirect=True)
go = pytest.mark.parametrize("app", ["net-http"], indirect=True)


@upgrading
def test_an_upgrade_is_settled_as_101_before_the_end_user_has_it(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/settle"] = 0.05
    app.connect("statuses", addresses=[relay.address]).serve(count_if={"failures": [401], "all": [101]}, stacked=True)
    with app.start(**UPGRADE) as connection:
        assert connection.getresponse().status == 101
        assert app.call("peek")["remaining"] == [3, 19]


@upgrading
def test_an_upgraded_connection_holds_its_slot_until_it_closes(app: Subject, relay: Relay) -> None:
    app.connect("quotas", addresses=[relay.address]).serve(count_if={"*": [401]})
    with app.start(**UPGRADE) as connection:
        assert connection.getresponse().status == 101
        assert app.request(**UPGRADE).status == 429
    relay.wait_for("settle")
    app.expect_remaining([100, 1])
    assert [call.path for call in relay.calls].count("/v1/settle") == 1


@pytest.mark.parametrize("app", NODE, indirect=True)
def test_a_refused_upgrade_is_closed(app: Subject) -> None:
    app.connect().serve()
    with app.start(**UPGRADE, x_cost=4) as connection, connection.sock.makefile("rb") as received:
        assert received.read().endswith(b'"status":429}')


@pytest.mark.parametrize("app", NODE, indirect=True)
@pytest.mark.parametrize(("domain", "remaining"), [("basic", [3]), ("quotas", [100, 1])])
def test_a_refusal_on_the_bare_socket_counts_by_its_status(
    app: Subject, relay: Relay, domain: str, remaining: list[int]
) -> None:
    relay.delays["/v1/settle"] = 0.05
    app.connect(domain, addresses=[relay.address]).serve(count_if={"*": [101]})
    with app.start(**UPGRADE, x_status=401) as connection:
        assert connection.getresponse().status == 401
        assert "/v1/settle" in relay.answered
        assert app.call("peek")["remaining"] == remaining


@go
def test_a_101_before_the_hijack_is_settled_before_the_end_user_has_it(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/settle"] = 0.05
    app.connect(addresses=[relay.address]).serve(count_if={"*": [401]})
    with app.start(**UPGRADE, x_status=101) as connection:
        assert connection.getresponse().status == 101
        assert app.call("peek")["remaining"] == [3]


@go
def test_a_failed_hijack_counts_by_the_handlers_status(app: Subject) -> None:
    app.connect("statuses").serve(count_if={"failures": [501], "all": [101]})
    assert app.request(**UPGRADE, x_plain_writer=1).status == 501
    assert app.call("peek")["remaining"] == [2, 20]


@go
def test_close_notify_works_with_count_if(app: Subject) -> None:
    app.connect("quotas").serve(count_if={"*": [401]})
    with app.start(x_close_notify=1) as connection, connection.getresponse() as response:
        assert (response.status, response.read(1)) == (200, b".")
        app.expect_remaining([99, 0])
    app.expect_remaining([100, 1])


@pytest.mark.parametrize("client", ["python-async"], indirect=True)
@pytest.mark.parametrize(
    ("events", "status"),
    [(["accept", "send", "close"], 101), (["close"], 403), (["http.response.start", "http.response.body"], 401)],
)
def test_asgi_settles_a_websocket_by_its_status_before_it_ends(client: Subject, events: list[str], status: int) -> None:
    client.connect("quotas")
    remaining = []

    async def app(scope: Any, receive: Any, send: Any) -> None:
        for event in events:
            await send({"type": f"websocket.{event}"} | ({"status": status} if event.endswith("start") else {}))

    async def send(_: object) -> None:
        remaining.append(client.call("peek")["remaining"])

    async def serve() -> None:
        limiter = AsyncClient(client.node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS)
        middleware = RateLimitMiddleware(
            app, limiter, attributes=lambda _: {"user": client.user}, count_if={"*": lambda seen: seen != status}
        )
        await middleware({"type": "websocket", "path": "/", "headers": []}, asyncio.Queue[Any]().get, send)
        await limiter.aclose()

    asyncio.run(serve())
    assert remaining == [[99, 0]] * (len(events) - 1) + [[100, 1]]


@pytest.mark.parametrize("client", ["python-async"], indirect=True)
@pytest.mark.parametrize("kind", ["http", "websocket"])
@pytest.mark.parametrize("end", ["return", "raise"])
@pytest.mark.parametrize(("disconnect", "tokens"), [(False, 100), (True, 99)])
def test_asgi_counts_no_response_as_500_unless_the_end_user_has_gone(
    client: Subject, kind: str, end: str, disconnect: bool, tokens: int
) -> None:
    async def app(scope: Any, receive: Any, send: Any) -> None:
        if disconnect:
            await receive()
        if end == "raise":
            raise ZeroDivisionError

    async def receive() -> dict[str, str]:
        return {"type": f"{kind}.disconnect"}

    async def serve() -> None:
        async with AsyncClient(client.node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS) as limiter:
            middleware = RateLimitMiddleware(
                app, limiter, attributes=lambda _: {"user": client.user}, count_if={"*": lambda seen: seen != 500}
            )
            with suppress(ZeroDivisionError):
                await middleware({"type": kind, "path": "/", "headers": []}, receive, asyncio.Queue[Any]().put)

    asyncio.run(serve())
    assert client.connect("quotas").call("peek")["remaining"] == [tokens, 1]


@pytest.mark.parametrize("client", ["python-sync"], indirect=True)
@pytest.mark.parametrize(("end", "status"), [("return", 101), ("raise", 101), ("propagate", 101), ("refuse", 401)])
def test_flask_counts_a_websocket_as_101_however_its_view_ends(client: Subject, end: str, status: int) -> None:
    app = flask.Flask(__name__)
    app.config["PROPAGATE_EXCEPTIONS"] = end == "propagate"

    # Flask-Sock writes the 101 to the socket inside such a view, and returns a 200 when the WebSocket has closed.
    @app.route("/", websocket=True)
    def view() -> tuple[str, int]:
        if end in ("raise", "propagate"):
            raise ZeroDivisionError
        return "", 401 if end == "refuse" else 200

    with Client(client.node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS) as limiter:
        rate_limit(app, limiter, attributes=lambda _: {"user": client.user}, count_if={"*": status.__eq__})
        with suppress(ZeroDivisionError):
            app.test_client().get("/", headers=UPGRADE, buffered=True)
    assert client.connect("quotas").call("peek")["remaining"] == [99, 1]


def test_express_ws_keeps_its_messages_and_matches_its_rules(node: str) -> None:
    subprocess.run(["node", HERE / "../node/build/express-ws.js", node], check=True, timeout=TIMEOUT_SECONDS)
