"""A caller's own request id keeps its meaning when the client waits or is cancelled."""

import time
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from typing import Any

import pytest

from harness import TIMEOUT_SECONDS, Driver, DriverError, Relay, Subject, cancellable, polling, running
from leasehold import Client


@pytest.fixture
def other(client: Subject, drivers: dict[str, Driver]) -> Subject:
    """The same end user in another process and language."""
    language = "node" if client.target == "go" else "go"
    subject = Subject(drivers[language], language, client.node)
    subject.user = client.user
    return subject


@pytest.mark.parametrize("client", ["python-sync", "go"], indirect=True)
def test_an_id_that_is_not_utf8_is_sent_as_latin1(client: Subject, relay: Relay) -> None:
    suffix = {"request_id_bytes": [0xE9]} if client.target == "go" else {"request_id": client.user + "\udce9"}
    client.connect(addresses=[relay.address]).call("check", **{"request_id": client.user, **suffix})
    assert relay.calls[0].body["request_id"] == client.user + "\xe9"


def expect_no_settlement(relay: Relay) -> None:
    time.sleep(0.2)
    assert "/v1/settle" not in [call.path for call in relay.calls]


def check_after_a_denial(client: Subject, relay: Relay, request_id: str, max_wait_ms: int = 60_000) -> Any:
    """Uses 10 tokens of the budget, and then asks for 4. The slot is taken until that has been denied."""
    reservation = client.connect("paced", addresses=[relay.address]).call("reserve", cost=10)["reservation"]
    direct = Client(client.node, domain="paced", on_unavailable="deny", timeout=TIMEOUT_SECONDS)
    with direct, ThreadPoolExecutor(1) as pool:
        decision = pool.submit(client.call, cost=4, request_id=request_id, max_wait_ms=max_wait_ms)
        for _ in polling("the check has been denied"):
            if "/v1/check" in relay.answered:
                break
        assert direct.settle(reservation)
        return decision.result()


def budget_used(client: Subject) -> Any:
    return client.call("usage")[0]["used"]


@cancellable
def test_a_cancelled_reservation_is_left_for_its_retry(
    client: Subject, other: Subject, relay: Relay, block: str
) -> None:
    client.connect("quotas", addresses=[relay.address])
    with relay.pause, running(client, "reserve", block, request_id=client.user):
        relay.wait_for("reserve")
        retried = other.connect("quotas").call("reserve", request_id=client.user)
    expect_no_settlement(relay)
    assert other.call("reserve")["status"] == 429
    assert other.driver("settle", reservation=retried["reservation"])


@cancellable
def test_a_cancelled_turn_is_left_for_its_retry(client: Subject, relay: Relay, block: str) -> None:
    client.connect("queued", addresses=[relay.address]).call()
    with running(client, "reserve", block, request_id=client.user):
        relay.wait_for("renew")
    expect_no_settlement(relay)
    # Nothing renews the slot any more.
    for _ in polling("the slot has expired"):
        if client.call("peek")["remaining"][1] == 1:
            break


def test_waiting_repeats_a_degraded_refusal_under_its_id(client: Subject, other: Subject, relay: Relay) -> None:
    relay.refusals = 2
    fields = {"request_id": client.user, "max_wait_ms": 60_000}
    first = client.connect("basic", addresses=[relay.address]).call("reserve", **fields)
    assert other.connect("basic").call("reserve", **fields)["reservation"] == first["reservation"]
    expect_no_settlement(relay)
    assert client.call("peek")["remaining"] == [2]


def test_a_wait_that_ends_in_an_outage_returns_the_reservation(client: Subject, relay: Relay) -> None:
    relay.refusals = 1
    client.connect("quotas", addresses=[relay.address])
    with ThreadPoolExecutor(1) as pool, relay.pause:
        refused = pool.submit(client.call, "reserve", request_id=client.user, max_wait_ms=900)
        relay.wait_for("reserve")
        relay.overloaded = b'"request_id"'
    assert client.driver("settle", reservation=refused.result()["reservation"], cost=0)
    assert client.call("peek")["remaining"] == [100, 1]


@pytest.mark.parametrize("operation", ["check", "reserve"])
def test_waiting_charges_a_lost_reply_once(client: Subject, relay: Relay, operation: str) -> None:
    relay.fault = "lose reply"
    fields = {"request_id": client.user} if operation == "check" else {}
    client.connect(addresses=[relay.address])
    with ThreadPoolExecutor(1) as pool:
        decision = pool.submit(client.call, operation, max_wait_ms=60_000, **fields)
        relay.wait_for(operation, 2)
        relay.fault = ""
    assert (decision.result()["status"], client.call("peek")["remaining"]) == (200, [2])


@pytest.mark.parametrize("operation", ["report", "refund"])
def test_usage_that_only_a_sidecar_counted_is_an_error(
    client: Subject, cut_off_sidecar: str, relay: Relay, operation: str
) -> None:
    client.connect("best-effort", addresses=[cut_off_sidecar, relay.address], on_unavailable="allow")
    with pytest.raises(DriverError, match=f"(?i)unavailable.*owner has not recorded.*safe to retry.*{client.user}"):
        client.call(operation, request_id=client.user)
    assert relay.calls == []
    # A shadow rule has no effect on the caller.
    client.call(operation, attributes={"team": client.user})


@pytest.mark.parametrize(("operation", "remaining"), [("report", 45), ("refund", 55)])
@pytest.mark.parametrize("fault", ["lose reply", "degraded"])
def test_an_error_has_the_generated_id_for_a_retry(
    client: Subject, cut_off_sidecar: str, relay: Relay, operation: str, remaining: int, fault: str
) -> None:
    client.connect("best-effort").call("report", cost=50)
    relay.fault = fault
    client.connect("best-effort", addresses=[cut_off_sidecar if fault == "degraded" else relay.address])
    with pytest.raises(DriverError) as raised:
        client.call(operation, cost=5)
    client.connect("best-effort").call(operation, cost=5, request_id=raised.value.request_id)
    assert raised.value.request_id and client.call("peek")["remaining"] == [remaining]


@pytest.mark.parametrize("client", ["go"], indirect=True)
@pytest.mark.parametrize(("operation", "remaining"), [("report", 45), ("refund", 55)])
def test_a_contexts_error_has_the_generated_id_for_a_retry(
    client: Subject, relay: Relay, operation: str, remaining: int
) -> None:
    client.connect("best-effort").call("report", cost=50)
    client.connect("best-effort", addresses=[relay.address])
    with pytest.raises(DriverError, match="^context deadline exceeded$"):
        client.call(operation, expired=True)
    with relay.pause, pytest.raises(DriverError, match="deadline exceeded") as raised:
        client.call(operation, cost=5, deadline_ms=300)
    assert raised.value.request_id == relay.wait_for(operation).body["request_id"]
    for _ in polling("the first attempt has been recorded"):
        if relay.answered:
            break
    client.call(operation, cost=5, request_id=raised.value.request_id)
    assert client.call("peek")["remaining"] == [remaining]


def test_a_degraded_denial_by_an_owner_is_retried_under_a_new_id(client: Subject, relay: Relay) -> None:
    relay.degraded = True
    assert check_after_a_denial(client, relay, client.user)["status"] == 200


def test_a_check_that_waited_is_refunded_once(client: Subject, other: Subject, relay: Relay) -> None:
    check_after_a_denial(client, relay, client.user)
    assert other.connect("paced").call(cost=4, request_id=client.user, max_wait_ms=60_000)["status"] == 200
    assert budget_used(client) == 14
    for caller in (client, client, other):
        caller.call("refund", cost=4, request_id=client.user)
        assert budget_used(client) == 10


def test_another_process_refunds_under_the_decisions_id(client: Subject, other: Subject, relay: Relay) -> None:
    decision = check_after_a_denial(client, relay, client.user)
    for caller, request_id in [(other.connect("paced"), decision["request_id"]), (client, client.user)]:
        caller.call("refund", cost=4, request_id=request_id)
        assert budget_used(client) == 10


def test_a_check_that_waited_in_vain_is_not_refunded(client: Subject, other: Subject, relay: Relay) -> None:
    check_after_a_denial(client, relay, client.user, max_wait_ms=0)
    other.connect("paced").call("report", cost=90, rule="budget")
    # This gets the recorded denial, waits, and finds the budget spent.
    decision = client.call(cost=4, request_id=client.user, max_wait_ms=60_000)
    for request_id in (client.user, decision.get("request_id", client.user)):
        client.call("refund", cost=4, request_id=request_id)
    assert (decision["status"], budget_used(client)) == (429, 100)


@pytest.mark.parametrize(("padding", "fits"), [("a" * 110, True), ("é" * 56, False)], ids=["126 bytes", "128 bytes"])
def test_a_long_id_can_wait(client: Subject, relay: Relay, padding: str, fits: bool) -> None:
    request_id = padding + client.user
    assert check_after_a_denial(client, relay, request_id)["status"] == 200
    stem = request_id if fits else sha256(request_id.encode()).hexdigest()
    assert relay.calls[2].body["request_id"] == f"{stem}#1"
