"""Reservations, customers' own limits and usage, in every client."""

import time
from typing import Any

import pytest

from harness import RULES, TIMEOUT_SECONDS, Driver, DriverError, Relay, Subject, cancellable, running, server


def test_a_reservation_is_settled_once(client: Subject) -> None:
    client.connect("quotas")
    settlements: list[dict[str, Any]] = [{"cost": 0}, {"cost": 5}, {}, {"costs": {"tokens": 30}}]
    for settlement, left in zip(settlements, [100, 95, 75, 45], strict=True):
        reservation = client.call("reserve", cost=20)["reservation"]
        denied = client.call("reserve")
        assert (denied["status"], denied.get("reservation")) == (429, None)
        for is_open in (True, False):
            assert client.driver("renew", reservation=reservation) is is_open
            assert client.driver("settle", reservation=reservation, **settlement) is is_open
        assert client.call("peek")["remaining"] == [left, 1]


def test_a_lost_reply_reserves_once(client: Subject, relay: Relay, node: str) -> None:
    relay.fault = "lose reply"
    decision = client.connect("quotas", addresses=[relay.address, node]).call("reserve", cost=20)
    assert (len(relay.calls), client.call("peek")["remaining"]) == (1, [80, 0])
    assert client.driver("settle", reservation=decision["reservation"], cost=5)
    assert client.call("peek")["remaining"] == [95, 1]


def test_a_reservation_in_an_outage(client: Subject, down: str, cut_off_sidecar: str, node: str) -> None:
    client.connect("quotas", addresses=[down], on_unavailable="allow")
    assert client.driver("settle", reservation=client.call("reserve").get("reservation")) is False
    assert client.call("hold") is False
    with pytest.raises(DriverError, match=r"denied \(503\)"):
        client.connect("quotas", addresses=[down]).call("hold")
    client.connect("quotas", addresses=[cut_off_sidecar, node], on_unavailable="allow")
    assert client.call("reserve")["status"] == 503


def test_a_hold_settles_however_its_work_ends(client: Subject) -> None:
    client.connect("quotas").call("hold", cost=20, true_cost=5)
    with pytest.raises(DriverError, match="crash"):
        client.call("hold", cost=20, costs={"tokens": 7}, crash=True)
    with pytest.raises(DriverError, match="400.*misspelled"):
        client.call("hold", cost=20, costs={"misspelled": 1})
    with pytest.raises(DriverError, match=r"denied \(429\)"):
        client.call("hold", cost=69, crash=True)
    with pytest.raises(DriverError, match="400.*cost"):
        client.call("hold", cost=0)
    assert client.call("peek")["remaining"] == [68, 1]


def test_a_hold_renews_until_it_learns_of_a_lost_slot(
    client: Subject, relay: Relay, block: str, drivers: dict[str, Driver]
) -> None:
    language = "node" if client.target == "go" else "go"
    other = Subject(drivers[language], language, client.node).connect("expiring")
    with running(client.connect("expiring", addresses=[relay.address], on_unavailable="allow"), "hold", block) as lost:
        other.driver("settle", reservation=relay.wait_for("renew").body["reservation"])
        assert lost.result(TIMEOUT_SECONDS)
    assert "reservation lost" in client.driver("warnings")


def test_a_node_that_has_forgotten_a_hold_loses_its_slot_but_fails_no_work(
    client: Subject, relay: Relay, block: str
) -> None:
    client.connect("expiring", addresses=[relay.address], on_unavailable="allow")
    with server(rules=RULES) as restarted, running(client, "hold", block) as lost:
        relay.wait_for("renew")
        relay.node = restarted.removeprefix("http://")
        assert lost.result(TIMEOUT_SECONDS)
    assert all(kind in client.driver("warnings") for kind in ("reservation lost", "settling failed"))


def test_a_true_cost_that_comes_too_late_is_logged(client: Subject, relay: Relay) -> None:
    relay.delays["/v1/settle"] = 1.1
    client.connect("expiring-tokens", addresses=[relay.address]).call("hold", cost=20, true_cost=5)
    assert "reservation not open" in client.driver("warnings")


def test_a_hold_retries_renewal_until_its_slot_has_expired(client: Subject, relay: Relay, block: str) -> None:
    relay.overloaded = b'"reservation"'
    with running(client.connect("expiring", addresses=[relay.address]), "hold", block) as lost:
        assert lost.result(TIMEOUT_SECONDS)
    assert all(kind in client.driver("warnings") for kind in ("reservation lost", "settling failed"))


def test_a_shadow_rules_slot_is_never_lost(client: Subject, relay: Relay, block: str) -> None:
    relay.overloaded = b'"reservation"'
    with running(client.connect("expiring-shadow", addresses=[relay.address]), "hold", block) as lost:
        relay.wait_for("renew")
        time.sleep(1)
    assert not lost.result(TIMEOUT_SECONDS)


def test_a_slot_is_lost_while_its_renewal_hangs(client: Subject, relay: Relay, block: str) -> None:
    relay.delays["/v1/renew"] = 3600
    with running(client.connect("expiring", addresses=[relay.address], timeout_ms=3_600_000), "hold", block) as lost:
        assert lost.result(TIMEOUT_SECONDS)


@pytest.mark.parametrize("fault", ["hang", "overload"])
def test_a_renewal_that_fails_is_repeated(client: Subject, relay: Relay, block: str, fault: str) -> None:
    if fault == "hang":
        relay.delays["/v1/renew"] = 3600
    else:
        relay.overloaded = b'"reservation"'
    client.connect("expiring", addresses=[relay.address], on_unavailable="allow", timeout_ms=3_600_000)
    with running(client, "hold", block):
        relay.wait_for("renew", 2)
    assert "renewal failed" in client.driver("warnings")


@cancellable
def test_a_cancelled_reservation_is_returned(client: Subject, relay: Relay, block: str) -> None:
    with relay.pause, running(client.connect("quotas", addresses=[relay.address]), "reserve", block):
        relay.wait_for("reserve")
    relay.wait_for("settle")
    client.expect_remaining([100, 1])


@cancellable
def test_a_slot_is_renewed_until_a_shapers_turn(client: Subject, relay: Relay, block: str) -> None:
    client.connect("queued", addresses=[relay.address]).call()
    with running(client, "reserve", block):
        relay.wait_for("renew")
    assert relay.wait_for("settle").body["cost"] == 0


def test_every_call_passes_the_customers_limits(client: Subject) -> None:
    limits = {"tokens": "500/hour", "slots": 3}
    assert client.connect("quotas").call(cost=200, limits=limits)["remaining"][0] == 300
    client.call("report", cost=150, limits=limits)
    client.call("refund", cost=20, limits=limits)
    client.call("hold", cost=10, limits=limits)
    assert client.call("reserve", cost=110, limits=limits)["remaining"] == [50, 2]
    assert client.call("peek", limits=limits)["remaining"] == [50, 2]
    tokens, slots = client.call("usage", limits=limits)
    assert 3_000_000 < tokens.pop("reset_ms") <= 3_600_000
    assert tokens.pop("crash_charge") == 0
    assert tokens == {"rule": "tokens", "limit": "500/hour", "used": 450, "remaining": 50, "locked_ms": 0}
    assert slots.items() >= {"rule": "slots", "limit": "3 in flight", "used": 1, "remaining": 2}.items()
    assert client.connect("bucket").call(limits={"tokens": {"limit": "1/day", "burst": 50}})["remaining"] == [49]
    for operation in ("check", "peek", "report", "refund", "reserve", "usage"):
        with pytest.raises(DriverError, match="400.*limits"):
            client.call(operation, limits={"tokens": "plenty"})


@pytest.mark.parametrize(
    ("domain", "override", "overridden", "default"),
    [
        ("bucket", {"rule": "tokens", "limit": "5/day", "burst": 50}, [50], [10]),
        ("quotas", {"rule": "slots", "limit": 4}, [100, 4], [100, 1]),
    ],
)
def test_an_override_is_set_listed_and_removed(
    client: Subject, admin: str, domain: str, override: dict[str, Any], overridden: list[int], default: list[int]
) -> None:
    client.connect(domain, addresses=[admin]).call("set_override", **override)
    listed = {"attributes": {"user": client.user}, "active": True, "burst": 0, "expires_ms": 0, **override}
    assert client.driver("list_overrides") == [listed | {"limit": str(override["limit"])}]
    client.call("set_override", ttl_ms=3_600_000, **override)
    assert 3000 < client.driver("list_overrides")[0]["expires_ms"] / 1000 - time.time() < 3700
    client.connect(domain).expect_remaining(overridden)
    with pytest.raises(DriverError, match="404"):
        client.call("set_override", **override)
    client.connect(domain, addresses=[admin]).call("remove_override", rule=override["rule"])
    with pytest.raises(DriverError, match="404"):
        client.call("remove_override", rule=override["rule"])
    client.connect(domain).expect_remaining(default)
