"""Settlements arrive before the end user's next request, and outlast an outage."""

import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import HERE, TIMEOUT_SECONDS, DriverError, Relay, Subject, cancellable, polling, running

one_per_client = pytest.mark.parametrize("app", ["fastapi", "flask", "express", "net-http"], indirect=True)


@pytest.mark.parametrize(("domain", "cost", "count_if"), [("basic", 3, {"*": [401]}), ("quotas", 1, {})])
def test_the_next_request_does_not_overtake_a_settlement(
    app: Subject, relay: Relay, domain: str, cost: int, count_if: dict[str, list[int]]
) -> None:
    relay.delays["/v1/settle"] = 0.05
    app.connect(domain, addresses=[relay.address]).serve(count_if=count_if)
    for status in (200, "crash", 200):
        assert app.request(x_cost=cost, x_status=status).status == (500 if status == "crash" else status)


def test_node_delivers_a_response_that_waits_for_its_settlement(relay: Relay) -> None:
    relay.delays["/v1/settle"] = 0.05
    subprocess.run(["node", HERE / "../node/build/responses.js", relay.address], check=True, timeout=TIMEOUT_SECONDS)


def test_middleware_settles_after_an_outage(app: Subject, relay: Relay) -> None:
    relay.overloaded = b'"reservation"'
    app.connect("quotas", addresses=[relay.address]).serve(count_if={"*": [401]})
    assert app.request().status == 200
    relay.wait_for("settle", 2)
    relay.overloaded = None
    app.expect_remaining([100, 1])


def test_a_hold_settles_after_an_outage(client: Subject, relay: Relay) -> None:
    client.connect("quotas", addresses=[relay.address])
    for rule, left in [("tokens", 95), ("misspelled", 75)]:
        relay.calls.clear()
        relay.overloaded = b'"reservation"'
        client.call("hold", cost=20, costs={rule: 5})
        relay.wait_for("settle", 3)
        relay.overloaded = None
        client.expect_remaining([left, 1])


def test_a_settlement_that_keeps_failing_blocks_no_other(client: Subject, relay: Relay) -> None:
    relay.overloaded = b'"reservation"'
    client.connect("quotas", addresses=[relay.address])
    client.call("hold", attributes={"user": f"other-{client.user}"})
    client.call("hold", cost=20, true_cost=5)
    relay.overloaded = relay.wait_for("settle").body["reservation"].encode()
    client.expect_remaining([95, 1])


def test_retries_share_one_backoff_and_end_at_close(client: Subject, relay: Relay) -> None:
    relay.overloaded = b'"reservation"'
    client.connect("bucket", addresses=[relay.address])
    started = time.monotonic()
    for _ in range(10):
        client.call("hold")
    relay.wait_for("settle", 12)
    client.driver("close")
    calls = len(relay.calls)
    assert calls - 20 <= 2 + (time.monotonic() - started) / 0.05
    relay.overloaded = None
    time.sleep(0.5)
    # One may have been on its way.
    assert len(relay.calls) <= calls + 1


@cancellable
def test_closing_waits_for_a_cancelled_call(client: Subject, relay: Relay, block: str) -> None:
    relay.delays["/v1/settle"] = 0.1
    with relay.pause, running(client.connect("quotas", addresses=[relay.address]), "reserve", block):
        relay.wait_for("reserve")
    client.driver("close")
    assert "/v1/settle" in relay.answered


@cancellable
def test_a_cancelled_call_whose_reply_is_lost_releases_its_slot(
    client: Subject, relay: Relay, node: str, block: str
) -> None:
    relay.fault = "lose reply"
    with relay.pause, running(client.connect("quotas", addresses=[relay.address, node]), "reserve", block):
        relay.wait_for("reserve")
    client.driver("close")
    assert "/v1/reserve" in relay.answered
    assert client.connect("quotas").call("peek")["remaining"] == [100, 1]


@cancellable
def test_closing_waits_for_a_cancelled_turn(client: Subject, relay: Relay, block: str) -> None:
    relay.delays["/v1/settle"] = 0.1
    client.connect("queued", addresses=[relay.address]).call()
    with running(client, "reserve", block):
        relay.wait_for("renew")
    client.driver("close")
    assert "/v1/settle" in relay.answered


def test_closing_waits_for_the_cancellation_of_a_refusal(client: Subject, relay: Relay) -> None:
    relay.refusals, relay.delays["/v1/settle"] = 1, 0.1
    client.connect("quotas", addresses=[relay.address]).call("reserve")
    client.driver("close")
    assert "/v1/settle" in relay.answered


@one_per_client
def test_closing_waits_for_a_request_that_is_ending(app: Subject, relay: Relay, block: str) -> None:
    relay.delays["/v1/settle"] = 0.1
    app.connect("quotas", addresses=[relay.address]).serve()
    with app.start(x_stream=block) as connection, connection.getresponse(), ThreadPoolExecutor(1) as pool:
        closed = pool.submit(app.driver, "close")
        os.remove(block)
        closed.result()
        assert "/v1/settle" in relay.answered


@one_per_client
def test_closing_waits_for_a_reservation_without_a_slot(app: Subject, relay: Relay, block: str) -> None:
    relay.delays["/v1/settle"] = 0.1
    app.connect("statuses", addresses=[relay.address]).serve(count_if={"failures": [401]})
    with app.start(x_block=block, x_sleep_ms=300):
        for _ in polling("it is reserved"):
            if "/v1/reserve" in relay.answered:
                break
        time.sleep(0.1)
        os.remove(block)
        app.driver("close")
        assert "/v1/settle" in relay.answered


@one_per_client
def test_closing_waits_for_a_request_that_is_being_checked(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/reserve"] = 0.1
    app.connect("quotas", addresses=[relay.address]).serve()
    with app.start():
        relay.wait_for("reserve")
        app.driver("close")
        assert "/v1/settle" in relay.answered


@one_per_client
def test_closing_gives_up_after_the_timeout(app: Subject, relay: Relay, block: str) -> None:
    app.connect("quotas", addresses=[relay.address], timeout_ms=300, on_unavailable="allow").serve()
    with app.start(x_stream=block) as connection, connection.getresponse():
        app.driver("close")
        assert "/v1/settle" not in relay.answered


PROGRAMS = {
    "python-sync": """import leasehold, sys
with leasehold.Client(sys.argv[1], domain="bucket", on_unavailable="deny", timeout=60).hold({"user": "exit"}): pass""",
    "python-async": """import asyncio, leasehold, sys
client = leasehold.AsyncClient(sys.argv[1], domain="bucket", on_unavailable="deny", timeout=60)
async def main():
    async with client.hold({"user": "exit"}): pass
asyncio.run(main())""",
    "node": """const options = { addresses: process.argv[1], domain: "bucket", onUnavailable: "deny", timeoutMs: 6e4 };
new (require("leasehold").Client)(options).hold({ user: "exit" }, () => {});""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_retries_do_not_keep_a_process_alive(name: str, relay: Relay) -> None:
    relay.overloaded = b'"reservation"'
    command = ["node", "-e"] if name == "node" else [sys.executable, "-c"]
    subprocess.run([*command, PROGRAMS[name], relay.address], cwd=HERE, check=True, timeout=TIMEOUT_SECONDS)
    # Retrying to the end takes about 25 calls.
    assert 2 <= len(relay.calls) < 15


def test_a_refusal_under_a_generated_id_is_cancelled(client: Subject, relay: Relay) -> None:
    relay.refusals = 2
    decision = client.connect("quotas", addresses=[relay.address]).call("reserve", cost=20)
    assert (decision["status"], decision.get("reservation")) == (503, None)
    client.expect_remaining([100, 1])
    with pytest.raises(DriverError, match=r"denied \(503\)"):
        client.call("hold", cost=20, crash=True)
    client.expect_remaining([100, 1])


def test_a_refusal_under_the_callers_id_is_left_for_its_retry(client: Subject, relay: Relay) -> None:
    relay.refusals = 1
    client.connect("quotas", addresses=[relay.address])
    refused, retried = (client.call("reserve", cost=20, request_id=client.user) for _ in range(2))
    assert (refused["status"], retried["status"]) == (503, 200)
    assert client.driver("settle", reservation=refused["reservation"], cost=5)
    assert client.call("peek")["remaining"] == [95, 1]


def test_waiting_cancels_the_refusals_that_it_leaves_behind(client: Subject, relay: Relay) -> None:
    relay.refusals = 2
    client.connect("basic", addresses=[relay.address])
    assert client.call("reserve", max_wait_ms=60_000)["status"] == 200
    client.expect_remaining([2])
