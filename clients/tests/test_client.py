"""What every client promises."""

import time
from contextlib import suppress
from tempfile import TemporaryDirectory
from typing import Any

import pytest

from harness import RULES, DriverError, Relay, Subject, cancellable, polling, reserved_address, server


def test_a_denial_is_a_decision(client: Subject) -> None:
    client.connect()
    assert client.call(cost=4) == {"status": 429, "degraded": False, "retry_ms": 0, "remaining": [3]}
    assert client.call(cost=3) == {"status": 200, "degraded": False, "retry_ms": 0, "remaining": [0]}
    assert 3_000_000 < client.call()["retry_ms"] <= 3_600_000


def test_usage_is_reported_refunded_and_reset(client: Subject) -> None:
    client.connect("statuses").call("report", cost=2)
    client.call("refund", rule="all")
    assert client.call("peek")["remaining"] == [1, 19]
    client.call("reset", rule="failures")
    assert client.call("peek")["remaining"] == [3, 19]


def test_null_is_absent(client: Subject) -> None:
    client.connect()
    assert client.call(attributes={"user": client.user, "plan": None})["remaining"] == [2]
    assert client.call(attributes={"user": None}) == {"status": 200, "degraded": False, "retry_ms": 0, "remaining": []}


@pytest.mark.parametrize("client", ["python-sync", "python-async", "node"], indirect=True)
@pytest.mark.parametrize("others", [{}, {"user": None}])
def test_an_empty_list_is_absent(client: Subject, others: dict[str, None]) -> None:
    decision = client.connect().call(attributes={"groups": [], **others})
    assert (decision["status"], decision["remaining"]) == (200, [])


@pytest.mark.parametrize("client", ["python-sync", "python-async"], indirect=True)
def test_an_integer_of_any_size_counts_as_its_digits(client: Subject) -> None:
    client.connect()
    for number in (2**64 - 1, 2**64, 2**128, -(2**63), -(2**63) - 1):
        client.call("reset", attributes={"user": number})
        remaining = [client.call(attributes={"user": user})["remaining"] for user in (number, str(number))]
        assert remaining == [[2], [1]], number


def test_any_text_is_counted(client: Subject) -> None:
    client.connect()
    for text in ("é😀", '"\\\r\n\0', "\ud800", "x" * 10_000):
        assert client.call(attributes={"user": client.user + text})["remaining"] == [2]


def test_calls_share_a_connection_and_carry_their_deadline(client: Subject, relay: Relay) -> None:
    client.connect(addresses=[relay.address], timeout_ms=40_000)
    assert [client.call()["status"] for _ in range(5)] == [200, 200, 200, 429, 429]
    # Go drops a connection if its writing goroutine is held up for 50 ms.
    for _ in polling("five calls in a row have shared a connection"):
        if len({call.source_port for call in relay.calls[-5:]}) == 1:
            break
        assert client.target == "go"
        client.call()
    assert all(20_000 < int(call.headers["x-request-timeout-ms"]) <= 40_000 for call in relay.calls)


def test_the_deadline_excludes_the_time_to_connect(client: Subject, relay: Relay, secure: dict[str, Any]) -> None:
    relay.use_slow_tls(secure["tls"]["ca"], 0.2)
    assert client.connect(addresses=[relay.address], tls=secure["tls"], timeout_ms=40_000).call()["status"] == 200
    assert 20_000 < int(relay.calls[0].headers["x-request-timeout-ms"]) < 39_850


def test_a_closed_idle_connection_is_no_outage(client: Subject, relay: Relay) -> None:
    relay.fault = "close"
    client.connect(addresses=[relay.address])
    assert [client.call()["remaining"] for _ in range(3)] == [[2], [1], [0]]


@pytest.mark.parametrize("client", ["python-async", "node", "go"], indirect=True)
def test_a_burst_is_no_outage(client: Subject) -> None:
    with server(rules=RULES, intake={"connections_per_source_max": 150}) as address:
        statuses = client.connect(addresses=[address], on_unavailable="allow").call("burst", calls=1000)
    assert (statuses.count(200), statuses.count(429)) == (3, 997)


@pytest.mark.parametrize("client", ["python-async", "node", "go"], indirect=True)
def test_queued_calls_end_during_an_outage(client: Subject) -> None:
    with reserved_address(hanging=True) as address:
        assert client.connect(addresses=[f"http://{address}"], timeout_ms=100).call("burst", calls=500) == [503] * 500


@pytest.mark.parametrize("client", ["python-async", "node"], indirect=True)
def test_a_blocked_event_loop_is_no_outage(client: Subject) -> None:
    client.connect(timeout_ms=2000).call("peek")
    # One call finds an idle connection, and one has to connect.
    assert client.call("burst", calls=2, stall_ms=2100) == [200, 200]
    assert client.call("peek")["remaining"] == [1]


def test_it_fails_over_from_a_killed_node(client: Subject, node: str) -> None:
    with server(rules=RULES) as first:
        assert client.connect(addresses=[first, node]).call(cost=3)["remaining"] == [0]
    assert client.call()["remaining"] == [2]
    assert first in client.driver("warnings")


def test_it_fails_over_from_an_address_that_hangs(client: Subject, node: str) -> None:
    with reserved_address(hanging=True) as first:
        assert client.connect(addresses=[f"http://{first}", node], timeout_ms=4000).call()["remaining"] == [2]


@cancellable
@pytest.mark.parametrize("operation", ["check", "reserve"])
def test_callers_with_short_deadlines_leave_an_address_that_hangs(client: Subject, node: str, operation: str) -> None:
    with reserved_address(hanging=True) as first:
        client.connect(addresses=[f"http://{first}", node], timeout_ms=1000)
        for _ in range(40):
            with suppress(DriverError):
                assert client.call(operation, deadline_ms=200)["remaining"]
                return
    pytest.fail("no call has reached the second address")


@pytest.mark.parametrize("client", ["python-async", "node"], indirect=True)
def test_one_abandoned_call_is_no_failure_of_an_address(client: Subject, relay: Relay, node: str) -> None:
    client.connect(addresses=[relay.address, node])
    with relay.pause, pytest.raises(DriverError):
        client.call(deadline_ms=50)
    client.call(cost=2)
    assert 2 in [call.body["cost"] for call in relay.calls]


def test_an_overloaded_address_is_tried_last(client: Subject, relay: Relay, node: str) -> None:
    relay.fault = "overload"
    client.connect(addresses=[relay.address, node])
    assert [client.call()["remaining"] for _ in range(3)] == [[2], [1], [0]]
    assert 1 <= len(relay.calls) < 3


@pytest.mark.parametrize("client", ["go"], indirect=True)
def test_an_expired_context_is_no_failure_of_an_address(client: Subject, relay: Relay, node: str) -> None:
    for count, operation in enumerate(["check", "report", "reset", "reserve", "usage"], 1):
        client.connect(addresses=[relay.address, node])
        with pytest.raises(DriverError, match="deadline exceeded"):
            client.call(operation, expired=True)
        client.call("peek")
        assert len(relay.calls) == count, operation


def test_a_lost_reply_is_applied_once(client: Subject, relay: Relay, node: str) -> None:
    relay.fault = "lose reply"
    calls: dict[str, Any] = {"check": {"request_id": client.user}, "report": {"cost": 2}, "refund": {}}
    for operation, fields in calls.items():
        client.connect("statuses", addresses=[relay.address, node]).call(operation, **fields)
    assert len(relay.calls) == 3
    assert client.call("peek")["remaining"] == [1, 18]


@pytest.mark.parametrize("hanging", [False, True])
def test_an_outage_gets_the_declared_answer(client: Subject, hanging: bool) -> None:
    with reserved_address(hanging=hanging) as address:
        for mode, status in [("allow", 200), ("deny", 503)]:
            decision = client.connect(addresses=[f"http://{address}"], on_unavailable=mode, timeout_ms=20).call()
            assert (decision["status"], decision["degraded"]) == (status, True)
            assert address in client.driver("warnings")
        with pytest.raises(DriverError, match="(?i)unavailable"):
            client.call("report")


def test_a_rejected_call_never_fails_open(client: Subject, secure: dict[str, Any]) -> None:
    client.connect(on_unavailable="allow")
    with pytest.raises(DriverError, match="400.*cost"):
        client.call(cost=-1)
    with pytest.raises(DriverError, match="413.*attributes"):
        client.call(attributes={"user": "x" * 100_000})
    with pytest.raises(DriverError, match=r"\(401\)"):
        client.connect(on_unavailable="allow", **secure | {"api_key": "wrong"}).call()
    with pytest.raises(DriverError, match=r"\(403\)"):
        client.connect("routes", on_unavailable="allow", **secure).call()


def test_tls_with_an_api_key_or_a_certificate(client: Subject, secure: dict[str, Any]) -> None:
    assert client.connect(**secure).call()["remaining"] == [2]
    ca = secure["tls"]["ca"]
    tls = {"ca": ca, "cert": ca.replace("ca.pem", "edge-app.pem"), "key": ca.replace("ca.pem", "edge-app.key")}
    assert client.connect(addresses=secure["addresses"], tls=tls).call()["remaining"] == [1]


def test_the_servers_certificate_is_verified(client: Subject, secure: dict[str, Any]) -> None:
    assert client.connect(addresses=secure["addresses"], api_key=secure["api_key"]).call()["status"] == 503
    assert "certificate" in client.driver("warnings")


def test_a_sidecar_on_a_unix_socket(client: Subject, node: str) -> None:
    with TemporaryDirectory() as folder, server("edge", unix=f"{folder}/socket", upstreams=[node]):
        client.connect("statuses", addresses=[f"unix:{folder}/socket"])
        assert [client.call()["status"] for _ in range(4)] == [200, 200, 200, 429]


def test_it_waits_until_allowed(client: Subject) -> None:
    client.connect("fast")
    for attempt in range(3):
        assert client.call(max_wait_ms=60_000, request_id=f"{client.user}-{attempt}")["status"] == 200


def test_it_does_not_wait_in_vain(client: Subject, relay: Relay) -> None:
    client.connect(addresses=[relay.address])
    assert [client.call(cost=cost, max_wait_ms=5000)["status"] for cost in (4, 3, 1)] == [429, 200, 429]
    assert len(relay.calls) == 3


def test_it_waits_for_a_shapers_turn(client: Subject) -> None:
    client.connect("shaped")
    started = time.monotonic()
    assert [client.call()["status"] for _ in range(3)] == [200] * 3
    assert time.monotonic() - started > 0.19


def test_a_domain_without_rules_is_logged(client: Subject) -> None:
    assert client.connect("misspelled").call()["status"] == 200
    assert "misspelled" in client.driver("warnings")


def test_a_mistake_names_its_option(client: Subject, secure: dict[str, Any]) -> None:
    addresses = [
        "",
        "localhost:7600",
        "127.0.0.1:7600",
        "http://",
        "http://localhost:99999",
        "http://localhost/v1/check",
    ]
    mistakes: list[tuple[str, Any]] = [("addresses", [address]) for address in addresses]
    mistakes += [("addresses", []), ("domain", ""), ("on_unavailable", "open"), ("timeout_ms", -1)]
    mistakes += [("api_key", "two\nlines"), ("tls", secure["tls"])]
    for name, value in mistakes:
        with pytest.raises(DriverError, match="(?i): " + name.removesuffix("_ms").replace("_", "_?")):
            client.connect(**{name: value})
