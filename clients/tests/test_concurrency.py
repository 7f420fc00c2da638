"""All middleware holds a slot for exactly as long as a request runs."""

import os
import socket
from contextlib import suppress
from http.client import IncompleteRead

import pytest

from harness import FRAMEWORKS, Relay, Subject, polling

streaming = pytest.mark.parametrize("app", [name for name in FRAMEWORKS if name != "grpc"], indirect=True)


def test_without_a_slot_a_request_is_one_call_that_a_lease_can_answer(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    assert [app.request().status for _ in range(2)] == [200] * 2
    sent = [(call.path, call.body.get("slots_only"), call.body.get("request_id")) for call in relay.calls]
    assert sent == [("/v1/reserve", True, None)] * 2


def test_a_slot_is_held_while_the_handler_runs(app: Subject, block: str) -> None:
    app.connect("quotas").serve()
    with app.start(x_block=block) as connection:
        app.expect_remaining([99, 0])
        assert app.request().status == 429
        os.remove(block)
        assert connection.getresponse().read() == b"handled"
        app.expect_remaining([99, 1])


def test_every_outcome_releases_the_slot(app: Subject) -> None:
    app.connect("quotas").serve()
    outcomes = [("GET /items", "503"), ("GET /items", "crash"), ("HEAD /items", "200"), ("GET /nothing", "200")]
    for done, (line, status) in enumerate(outcomes, 1):
        app.request(line, x_status=status)
        app.expect_remaining([100 - done, 1])


@streaming
@pytest.mark.parametrize("end", ["200", "crash", "disconnect"])
def test_a_stream_holds_its_slot_until_it_ends(app: Subject, block: str, end: str) -> None:
    app.connect("quotas").serve()
    with app.start(x_stream=block, x_status=end) as connection, connection.getresponse() as response:
        assert response.read(3) == b"..."
        assert app.request().status == 429
        if end != "disconnect":
            os.remove(block)
            with suppress(IncompleteRead):
                response.read()
            app.expect_remaining([99, 1])
    app.expect_remaining([99, 1])


@streaming
def test_a_stream_that_does_not_count_still_holds_its_slot(app: Subject, block: str) -> None:
    app.connect("quotas").serve(count_if={"*": [401]})
    with app.start(x_stream=block) as connection, connection.getresponse() as response:
        assert response.read(3) == b"..."
        assert app.request().status == 429
        os.remove(block)
        response.read()
    app.expect_remaining([100, 1])


def test_a_disconnect_before_the_response_releases_the_slot(app: Subject, block: str) -> None:
    app.connect("quotas").serve()
    with app.start(x_block=block, x_stream=__file__):
        app.expect_remaining([99, 0])
    # A round trip, in which the server notices the disconnect.
    app.request(x_skip=1)
    os.remove(block)
    app.expect_remaining([99, 1])


def test_a_disconnect_while_reserving_releases_the_slot(app: Subject, relay: Relay) -> None:
    app.connect("quotas", addresses=[relay.address]).serve()
    with relay.pause:
        with app.start():
            relay.wait_for("reserve")
        app.request(x_skip=1)
    relay.wait_for("settle")


@pytest.mark.parametrize("app", ["express", "fastify", "net-http", "grpc", "grpc-stream"], indirect=True)
def test_a_disconnect_ends_the_wait_for_a_shapers_turn(app: Subject, relay: Relay) -> None:
    app.connect("stalled", addresses=[relay.address]).serve()
    app.call()
    with app.start():
        for _ in polling("the request has its slot"):
            if app.call("peek")["remaining"][1] == 0:
                break
    assert relay.wait_for("settle").body["cost"] == 0


@pytest.mark.parametrize("app", ["express", "fastify", "net-http", "grpc", "grpc-stream"], indirect=True)
def test_with_count_if_a_cancelled_wait_returns_its_tokens_but_not_its_turn(app: Subject) -> None:
    app.connect("stalled-budget").serve(count_if={"*": [200]})
    app.call()
    with app.start():
        app.expect_remaining([4, 98])
    app.expect_remaining([4, 99])


@pytest.mark.parametrize("app", ["express", "fastify"], indirect=True)
@pytest.mark.parametrize("kind", ["pipelined", "upgrade"])
def test_a_disconnect_ends_a_wait_whose_response_gets_no_event(
    app: Subject, relay: Relay, block: str, kind: str
) -> None:
    app.connect("stalled", addresses=[relay.address]).serve()
    app.call()
    own = f"x-user: {app.user}"
    requests = {
        "pipelined": [f"x-skip: 1\r\nx-block: {block}", own],
        "upgrade": [f"{own}\r\nconnection: upgrade\r\nupgrade: websocket"],
    }
    with socket.create_connection(("127.0.0.1", app.port)) as connection:
        for headers in requests[kind]:
            connection.sendall(f"GET /items HTTP/1.1\r\nhost: test\r\n{headers}\r\n\r\n".encode())
        for _ in polling("the request has its slot"):
            if app.call("peek")["remaining"][1] == 0:
                break
    assert relay.wait_for("settle").body["cost"] == 0


@pytest.mark.parametrize("app", ["express", "fastify"], indirect=True)
def test_a_disconnect_releases_the_slot_of_a_pipelined_request(app: Subject, block: str) -> None:
    app.connect("quotas").serve()
    with socket.create_connection(("127.0.0.1", app.port)) as connection:
        for header in (f"x-block: {block}", f"x-user: {app.user}"):
            connection.sendall(f"GET /items HTTP/1.1\r\nhost: test\r\n{header}\r\n\r\n".encode())
        app.expect_remaining([99, 0])
    app.expect_remaining([99, 1])


def test_a_long_request_renews_its_slot(app: Subject, relay: Relay, block: str) -> None:
    app.connect("expiring", addresses=[relay.address]).serve()
    with app.start(x_block=block):
        renewed = relay.wait_for("renew").body["reservation"]
        os.remove(block)
        assert relay.wait_for("settle").body["reservation"] == renewed
