"""The store for express-rate-limit."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import Relay, Subject

pytestmark = pytest.mark.parametrize("app", ["express"], indirect=True)


def serve(app: Subject, limit: int = 3, **options: object) -> None:
    app.serve(store={"limit": limit, **options}, attributes={"user": app.user})


def test_instances_share_a_count(app: Subject) -> None:
    for status, remaining in [(200, "2"), (200, "1"), (200, "0"), (429, "0")]:
        serve(app.connect("store"))
        response = app.request()
        assert (response.status, response.headers["x-ratelimit-remaining"]) == (status, remaining)
    assert int(response.headers["retry-after"]) > 3000


@pytest.mark.parametrize("limit", [2, 100])
def test_the_lower_limit_applies(app: Subject, limit: int) -> None:
    serve(app.connect("store"), limit)
    assert [app.request().status for _ in range(6)].count(200) == min(limit, 3)


def test_failed_requests_are_refunded_but_denied_ones_are_not(app: Subject) -> None:
    serve(app.connect("store"), skipFailedRequests=True)
    assert app.request(x_status=500).status == 500
    app.expect_remaining([3], key="127.0.0.1")
    assert [app.request().status for _ in range(13)] == [200] * 3 + [429] * 10


def test_a_denial_that_counts_as_successful_earns_no_token(app: Subject) -> None:
    serve(app.connect("store"), skipSuccessfulRequests=True, statusCode=302)
    assert [app.request(x_status=401).status for _ in range(13)] == [401] * 3 + [302] * 10


def test_the_next_request_does_not_overtake_a_refund(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/refund"] = 0.05
    serve(app.connect("store", addresses=[relay.address]), 1, skipSuccessfulRequests=True)
    assert [app.request().status for _ in range(3)] == [200] * 3


def test_closing_waits_for_a_refund(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/refund"] = 0.1
    serve(app.connect("store", addresses=[relay.address]), skipSuccessfulRequests=True)
    app.request()
    app.driver("close")
    assert "/v1/refund" in relay.answered


@pytest.mark.parametrize("limit", [3, 4])
def test_the_hits_of_a_shared_rule_are_not_the_keys(app: Subject, limit: int) -> None:
    app.connect("store").call("report", attributes={"team": app.user}, cost=98)
    app.serve(store={"limit": limit}, attributes={"user": app.user, "team": app.user})
    assert [app.request().status for _ in range(3)] == [200, 200, 429]


def test_a_shared_rule_does_not_refuse_an_unlimited_key(app: Subject) -> None:
    app.connect("store").call("report", attributes={"team": app.user}, cost=97)
    app.serve(store={"limit": 3}, attributes={"user": "unlimited", "team": app.user})
    assert [app.request().status for _ in range(4)] == [200, 200, 200, 429]


def test_a_slow_failure_is_refunded_after_a_fast_rule_has_refilled(app: Subject) -> None:
    app.connect("store").serve(
        store={"limit": 50, "skipFailedRequests": True}, attributes={"user": app.user, "fast": app.user}
    )
    assert [app.request(x_status=500, x_sleep_ms=100).status for _ in range(5)] == [500] * 5


def test_a_request_that_has_waited_for_its_turn_is_not_refused(app: Subject) -> None:
    app.connect("store").serve(store={"limit": 2}, attributes={"shaped": app.user})
    with ThreadPoolExecutor(6) as pool:
        assert list(pool.map(lambda _: app.request().status, range(6))) == [200] * 6


def test_a_blocked_key_retries_after_the_window(app: Subject) -> None:
    app.connect("store").serve(store={"limit": 3, "windowMs": 600_000}, attributes={"user": "blocked"})
    response = app.request()
    assert response.status == 429
    assert 590 < int(response.headers["retry-after"]) <= 600


def test_resetting_a_key_leaves_shared_rules(app: Subject) -> None:
    app.connect("store").serve(store={"limit": 3}, attributes={"user": app.user, "team": app.user})
    assert [app.request().status for _ in range(2)] == [200, 200]
    app.request(x_reset_key=1)
    app.expect_remaining([3, 97], key="127.0.0.1", team=app.user)


def test_a_store_without_attributes_resets_a_key(app: Subject) -> None:
    app.connect("store-alone").serve(store={"limit": 2})
    assert [app.request(x_reset_key=1).status for _ in range(4)] == [200] * 4


def test_an_outage_gets_the_declared_answer(app: Subject, down: str) -> None:
    for mode, status, retry_after in [("allow", 200, None), ("deny", 503, "1")]:
        serve(app.connect("store", addresses=[down], on_unavailable=mode))
        response = app.request()
        assert (response.status, response.headers["retry-after"]) == (status, retry_after)
