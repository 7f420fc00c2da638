"""A caller that lacks only a slot polls for one, because the server's retry time of 1 s is a guess."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import TIMEOUT_SECONDS, Relay, Subject
from leasehold import Client

# Below the server's retry time.
MAX_WAIT_MS = 950
# With the shortest pauses, and a timer that fires early.
ATTEMPTS_MAX = 14


def take_the_slot(subject: Subject, domain: str, relay: Relay) -> str:
    reservation: str = subject.connect(domain).call("reserve")["reservation"]
    subject.connect(domain, addresses=[relay.address])
    return reservation


@pytest.mark.parametrize("domain", ["paced", "paced-shadow"])
def test_a_call_polls_until_its_wait_is_used_up(client: Subject, relay: Relay, domain: str) -> None:
    take_the_slot(client, domain, relay)
    started = time.monotonic()
    assert client.call("reserve", max_wait_ms=MAX_WAIT_MS)["status"] == 429
    assert time.monotonic() - started >= MAX_WAIT_MS / 1000
    ids = [call.body["request_id"] for call in relay.calls]
    assert 1 < len(ids) == len(set(ids)) <= ATTEMPTS_MAX


def test_a_request_polls_without_being_charged(app: Subject, relay: Relay) -> None:
    take_the_slot(app, "paced", relay)
    app.serve(max_wait_ms=MAX_WAIT_MS)
    assert app.request().status == 429
    assert 1 < len(relay.calls) <= ATTEMPTS_MAX
    app.expect_remaining([99, 0])


def test_a_retry_of_the_whole_call_finds_its_slot(client: Subject, relay: Relay) -> None:
    reservation = take_the_slot(client, "paced", relay)
    fields = {"request_id": client.user, "max_wait_ms": 60_000}
    direct = Client(client.node, domain="paced", on_unavailable="deny", timeout=TIMEOUT_SECONDS)
    with direct, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(client.call, "reserve", **fields)
        relay.wait_for("reserve", 4)
        assert direct.settle(reservation)
    assert client.call("reserve", **fields)["reservation"] == waiting.result()["reservation"]
    assert client.call("peek")["remaining"] == [98, 0]


@pytest.mark.parametrize(
    ("cost", "max_wait_ms", "degraded"),
    [(1, 0, False), (100, 60_000, False), (1, MAX_WAIT_MS, True)],
    ids=["no wait", "a rate rule refuses too", "degraded"],
)
def test_it_does_not_poll(client: Subject, relay: Relay, cost: int, max_wait_ms: int, degraded: bool) -> None:
    take_the_slot(client, "paced", relay)
    relay.degraded = degraded
    assert client.call("reserve", cost=cost, max_wait_ms=max_wait_ms)["status"] == 429
    assert len(relay.calls) == 1


@pytest.mark.parametrize("client", ["go"], indirect=True)
@pytest.mark.parametrize("operation", ["check", "reserve"])
def test_polling_ends_with_a_denial_before_the_contexts_deadline(client: Subject, relay: Relay, operation: str) -> None:
    take_the_slot(client, "paced", relay)
    # The client leaves room for an attempt that takes as long as the last.
    relay.delays[f"/v1/{operation}"] = 0.5
    assert client.call(operation, max_wait_ms=60_000, deadline_ms=2500)["status"] == 429
    assert len(relay.calls) > 1
