"""WebSocket handshakes, and handlers that need more than a plain response."""

import asyncio
from typing import Any

import pytest

from harness import TIMEOUT_SECONDS, Relay, Subject
from leasehold import AsyncClient
from leasehold.asgi import RateLimitMiddleware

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
