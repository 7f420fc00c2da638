"""What all middleware promises."""

import json
import os
import re
import socket
import struct
import subprocess
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from harness import FRAMEWORKS, HERE, TIMEOUT_SECONDS, DriverError, Relay, Subject

GRPC = ["grpc", "grpc-stream"]
HTTP = [name for name in FRAMEWORKS if name not in GRPC]
ROUTED = [name for name in HTTP if name != "wsgi"]


def test_limits_and_their_headers_reach_the_end_user(app: Subject) -> None:
    app.connect().serve()
    allowed, denied, never = app.request(x_cost=3), app.request(), app.request(x_cost=4)
    assert (allowed.status, allowed.body, allowed.headers["retry-after"]) == (200, b"handled", None)
    for response in (allowed, denied):
        assert response.headers["ratelimit"].startswith('"basic";r=0;t=')
        assert response.headers["ratelimit-policy"] == '"basic";q=3;w=3600'
    assert denied.status == 429 and 3000 < int(denied.headers["retry-after"]) <= 3600
    assert (never.status, never.headers["retry-after"]) == (429, None)
    assert app.request(x_skip=1).status == 200


def test_stacked_limiters_both_reach_the_end_user(app: Subject, x_rate_limit_node: str) -> None:
    app.connect("stacked", addresses=[x_rate_limit_node]).serve(stacked=True)
    for limit, status, outer, inner, tighter in [(100, 200, 2, 99, ("3", "2")), (1, 429, 1, 0, ("1", "0"))]:
        response = app.request(x_limit=f"{limit}/hour")
        items = ", ".join(response.headers.get_all("ratelimit", []) + response.headers.get_all("ratelimit-policy", []))
        expected = [f'"outer";r={outer}', f'"tokens";r={inner}', '"outer";q=3', f'"tokens";q={limit}']
        assert (response.status, sorted(re.findall(r'"\w+";[rq]=\d+', items))) == (status, sorted(expected))
        # An interceptor cannot replace another's trailers.
        if app.target not in GRPC:
            for name, value in zip(("limit", "remaining"), tighter, strict=True):
                assert response.headers.get_all(f"x-ratelimit-{name}") == [value]


@pytest.mark.parametrize("app", HTTP, indirect=True)
def test_unknown_paths_count_and_a_denial_is_an_uncached_problem(app: Subject) -> None:
    app.connect().serve()
    assert app.request("GET /nothing", x_cost=3).status == 404
    denied = app.request("GET /nothing")
    assert json.loads(denied.body) == {"title": "Too Many Requests", "status": 429}
    assert (denied.headers["content-type"], denied.headers["cache-control"]) == ("application/problem+json", "no-store")


@pytest.mark.parametrize("app", GRPC, indirect=True)
def test_grpc_limits_by_method_and_sends_retry_info(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    app.request(x_cost=3)
    assert int(app.request().headers["retry-info-seconds"]) > 3000
    method = "Check" if app.target == "grpc" else "Watch"
    assert relay.calls[0].attributes["path"] == f"/grpc.health.v1.Health/{method}"


@pytest.mark.parametrize("app", GRPC, indirect=True)
def test_grpc_counts_a_context_error_by_the_status_that_the_caller_gets(app: Subject) -> None:
    app.connect("statuses").serve(count_if={"failures": [504], "all": [500]})
    assert app.request(x_status="deadline").status == 504
    assert app.call("peek")["remaining"] == [2, 20]


@pytest.mark.parametrize("app", ["net-http"], indirect=True)
def test_a_half_closed_connection_gets_the_limiters_decision(app: Subject, relay: Relay) -> None:
    relay.delays["/v1/reserve"] = 0.05
    app.connect(addresses=[relay.address]).serve()
    for status in (200, 429):
        with app.start(x_cost=3) as connection:
            connection.sock.shutdown(socket.SHUT_WR)
            assert connection.getresponse().status == status


def test_a_missing_or_odd_header_is_no_error(app: Subject) -> None:
    app.connect().serve()
    assert app.request(x_user=[]).status == 200
    assert app.request(x_api_key="", x_forwarded_for='",[').status == 200


@pytest.mark.parametrize("app", ROUTED, indirect=True)
def test_every_framework_sends_the_same_attributes(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    app.request("GET /myOrgs/Caf%c3%a9%40x%2C%3f/apiKeys?page=2", x_api_key="key", host="Shop.Example:8080")
    assert relay.calls[0].attributes == {
        "method": "GET",
        "path": "/myOrgs/Caf%C3%A9@x,%3F/apiKeys",
        "route": "/myOrgs/{org}/apiKeys",
        "host": "shop.example",
        "ip": "127.0.0.1",
        "api_key": "key",
        "user": app.user,
    }


@pytest.mark.parametrize("app", ROUTED, indirect=True)
def test_no_spelling_of_a_path_reaches_a_limited_handler(app: Subject) -> None:
    app.connect("routes").serve()
    others = ["HEAD /items", "GET /USERS/A@b", "GET /users/%41%40b", "GET /myOrgs/myOrgs/apiKeys"]
    for line in ("POST /api/v1/login", "POST /admin/login", "GET /items", "GET /users/A@b", "GET /myOrgs/1/apiKeys"):
        assert [app.request(line).status for _ in range(2)] == [200, 429], line
        method, path = line.split()
        head, _, last = path.rpartition("/")
        paths = [path + end for end in ("/", "//", "?a=1", "/?a=/b", "#a")]
        paths += [f"/{path}", f"{head}//{last}", f"{head.upper()}/{last}", f"{head}/%{ord(last[0]):x}{last[1:]}"]
        paths += [f"http://127.0.0.1:{app.port}{path}"]
        if "users" in path:
            # Some servers take a fragment as part of the id.
            paths.remove(f"{path}#a")
        else:
            paths += [path.upper(), path.lower(), f"{path}%0A", f"{path};a"]
        others += [f"{method} {spelling}" for spelling in paths]
    statuses = {line: app.request(line).status for line in others}
    assert {line: status for line, status in statuses.items() if not 300 <= status < 500} == {}
    assert [app.request(f"GET /users/{name}").status for name in ("Bo", "bo")] == [200, 200]


@pytest.mark.parametrize("app", HTTP, indirect=True)
def test_a_wildcard_keeps_its_trailing_slash(app: Subject) -> None:
    app.connect("routes").serve()
    for path in ("/docs/a/", "/legacy/login/", "/docs/b", "/legacy/b"):
        assert [app.request(f"GET {path}").status for _ in range(2)] == [200, 429], path
    assert app.request("GET /docs/c", host="docs.example").status == 200
    for path in ("/docs/", "/docs//"):
        assert 300 <= app.request(f"GET {path}", host="docs.example").status < 500, path


@pytest.mark.parametrize("app", [name for name in ROUTED if name != "net-http"], indirect=True)
def test_no_ending_that_a_file_server_ignores_escapes_a_limit(app: Subject) -> None:
    app.connect("routes").serve()
    endings = ["", "/", "//", "/.", "/./", "/x/.."]
    assert [app.request(f"GET /docs/b{ending}").status for ending in endings] == [200] + [429] * 5


@pytest.mark.parametrize("app", HTTP, indirect=True)
def test_odd_hosts_and_keys_are_sent_as_the_server_would_read_them(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    for sent, host in {"A.example.:x": "a.example", "a.example:80:80": "a.example", "[::1]:80": "[::1]"}.items():
        assert app.request(x_cost=0, host=sent).status == 200
        assert relay.calls[-1].attributes["host"] == host
    # The harness sends each character as one byte.
    for sent, key in {"cl\xc3\xa9": "cl\xe9", "a\xe8": "a\xe8", "<" * 12_000: "<" * 12_000}.items():
        assert app.request(x_cost=0, x_api_key=sent).status == 200
        assert relay.calls[-1].attributes["api_key"] == key


@pytest.mark.parametrize("app", HTTP, indirect=True)
def test_an_attribute_from_a_header_that_is_not_utf8_is_sent_as_latin1(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    for user in ("caf\xe9", "caf\xe8", "\xc3\xa9\xff"):
        assert app.request(x_cost=0, x_user=user).status == 200
        assert relay.calls[-1].attributes["user"] == user


@pytest.mark.parametrize("app", ["flask", "wsgi"], indirect=True)
def test_a_path_without_its_first_slash_is_limited(app: Subject) -> None:
    app.connect("routes").serve()
    assert [app.request("POST admin/login").status for _ in range(2)] == [200, 429]


def test_express_ignores_case_only_outside_parameters(node: str) -> None:
    subprocess.run(["node", HERE / "../node/build/express-paths.js", node], check=True, timeout=TIMEOUT_SECONDS)


def test_fastify_sends_the_path_that_its_router_saw(node: str) -> None:
    subprocess.run(["node", HERE / "../node/build/fastify-paths.js", node], check=True, timeout=TIMEOUT_SECONDS)


@pytest.mark.parametrize("app", ["express", "express4"], indirect=True)
def test_aliases_optional_parts_and_regular_expressions(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address]).serve()
    for sent, path, route in [
        ("/SIGNIN/", "/signIn", "/signIn"),
        ("/MYFILES/A", "/myFiles/A", "/myFiles/{name}"),
        ("/reports/a.JSON", "/reports/a.json", "/reports/{name}.json"),
        ("/OLD-x", "/old-x", r"/^\/old.*x$/i"),
    ]:
        assert app.request(f"GET {sent}", x_cost=0).status == 200
        assert relay.calls[-1].attributes.items() >= {"path": path, "route": route}.items()


def test_an_ipv6_network_has_one_limit(app: Subject) -> None:
    app.connect("addresses").serve(trusted_proxies=["127.0.0.1"])
    assert [app.request(x_forwarded_for=f"2001:db8::{n}").status for n in range(8)] == [200] * 3 + [429] * 5
    assert app.request(x_forwarded_for="2001:db8:0:1::1").status == 200


PROXIES = {"trusted_proxies": ["127.0.0.1", "10.0.0.0/9", "fd00::/8"]}
ADDRESSES: list[tuple[dict[str, Any], dict[str, str]]] = [
    ({}, {"192.0.2.1": "127.0.0.1"}),
    ({"trusted_proxies": ["10.0.0.0/8", "unix", ""]}, {"192.0.2.1": "127.0.0.1"}),
    (
        PROXIES,
        {
            "192.0.2.9, 192.0.2.1, 10.0.0.1, fd00::1": "192.0.2.1",
            "192.0.2.9\n192.0.2.1\n10.0.0.1": "192.0.2.1",
            "192.0.2.1, 10.128.0.0": "10.128.0.0",
            "192.0.2.1, unknown, 10.0.0.2": "10.0.0.2",
            '"open, 192.0.2.1:4711': "192.0.2.1",
            "::ffff:c000:201, ::ffff:10.0.0.1": "192.0.2.1",
            "[2001:0DB8:0:2::7]:443": "2001:db8:0:2::/64",
            "fe80::1%eth0": "fe80::/64",
            "64:ff9b::192.0.2.1": "64:ff9b::c000:201",
            "64:ff9b:1::1:0:0": "64:ff9b:1::1:0:0",
            "::192.0.2.1": "::/64",
            "192.0.2.256": "127.0.0.1",
            "192.0.02.1": "127.0.0.1",
            "192.0.2.9, 192.0.2.1, , 10.0.0.1,": "192.0.2.1",
            "192.0.2.1\n": "192.0.2.1",
        },
    ),
    (
        {"trusted_proxies": ["::ffff:127.0.0.1", "::ffff:10.0.0.0/105", "::ffff:0:0/95", "::192.0.2.1"]},
        {"192.0.2.9, 192.0.2.1, 10.0.0.1": "192.0.2.1", "192.0.2.1, 10.128.0.0": "10.128.0.0"},
    ),
    (PROXIES | {"ipv6_prefix": 56}, {"2001:db8:0:1ff::1": "2001:db8:0:100::/56"}),
    (PROXIES | {"ipv6_prefix": 128}, {"2001:db8:0::1": "2001:db8::1"}),
    (PROXIES | {"forwarded_header": "X-Real-IP"}, {"192.0.2.1": "192.0.2.1"}),
    (
        PROXIES | {"forwarded_header": "Forwarded"},
        {
            'for=192.0.2.9, proto=https;For="[2001:db8::1]:80", for=10.0.0.1': "2001:db8::/64",
            'for=192.0.2.1;host="a\\", for=192.0.2.9"': "192.0.2.1",
            'for=192.0.2.9;host=", for=192.0.2.1': "192.0.2.1",
            "for=192.0.2.1, for=_hidden": "127.0.0.1",
            "for=192.0.2.1, proto=https": "127.0.0.1",
            "for=192.0.2.1, , for=10.0.0.1": "192.0.2.1",
        },
    ),
]


def test_the_client_is_the_first_untrusted_address_from_the_right(app: Subject, relay: Relay) -> None:
    app.connect(addresses=[relay.address])
    for options, cases in ADDRESSES:
        app.serve(**options)
        for lines, expected in cases.items():
            app.request("GET /items", **{options.get("forwarded_header", "x-forwarded-for"): lines.split("\n")})
            assert relay.calls.pop().attributes["ip"] == expected, lines


@pytest.mark.parametrize("app", HTTP, indirect=True)
@pytest.mark.parametrize("options", [{}, {"trusted_proxies": ["unix"]}], ids=["direct", "unix"])
def test_a_reset_connection_counts_under_no_other_address(app: Subject, relay: Relay, options: dict[str, Any]) -> None:
    app.connect(addresses=[relay.address]).serve(**options)
    assert app.request(x_cost=0).status == 200
    with app.driver.suspended():
        for _ in range(5):
            with app.start(x_cost=0, x_forwarded_for="192.0.2.1") as connection:
                connection.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    # Round trips, in which the server handles the queued requests.
    assert [app.request(x_cost=0).status for _ in range(3)] == [200] * 3
    assert {call.attributes["ip"] for call in relay.calls} == {"127.0.0.1"}


def test_an_outage_gets_the_declared_answer(app: Subject, down: str) -> None:
    for mode, status, retry_after in [("allow", 200, None), ("deny", 503, "1")]:
        app.connect(addresses=[down], on_unavailable=mode).serve()
        response = app.request()
        assert (response.status, response.headers["retry-after"]) == (status, retry_after)
        assert (response.headers["x-leasehold-degraded"], response.headers["ratelimit"]) == ("true", None)
        assert app.request(x_skip=1).status == 200


def test_a_rule_that_fails_closed_overrules_the_client(app: Subject, cut_off_sidecar: str) -> None:
    app.connect(addresses=[cut_off_sidecar], on_unavailable="allow").serve()
    response = app.request()
    assert response.status == 503 and int(response.headers["retry-after"]) >= 1


def test_a_rejected_check_never_fails_open(app: Subject, secure: dict[str, Any]) -> None:
    app.connect(on_unavailable="allow").serve()
    assert app.request(x_cost=-1).status == 400
    app.connect(on_unavailable="allow", **secure | {"api_key": "wrong"}).serve()
    assert app.request().status == 500
    assert "(401)" in app.driver("warnings")


def test_only_failed_logins_count(app: Subject, secure: dict[str, Any]) -> None:
    app.connect("statuses", **secure).serve(count_if={"failures": [401]})
    for done, (status, left) in enumerate([(200, 3), (401, 2), (200, 2), (401, 1), (200, 1), (401, 0)], 1):
        assert app.request(x_status=status).status == status
        app.expect_remaining([left, 20 - done])
    assert [app.request().status for _ in range(3)] == [429] * 3


def test_concurrent_failures_cannot_exceed_the_limit(app: Subject) -> None:
    app.connect("statuses").serve(count_if={"failures": [401]})
    with ThreadPoolExecutor(10) as pool:
        statuses = pool.map(lambda _: app.request(x_status=401, x_sleep_ms=30).status, range(10))
    assert sorted(statuses) == [401] * 3 + [429] * 7


def test_a_server_error_is_free(app: Subject) -> None:
    app.connect("statuses").serve(count_if={"*": [200]})
    for outcome, cost, status in [("200", 1, 200), ("503", 2, 503), ("crash", 1, 500)]:
        assert app.request(x_status=outcome, x_cost=cost).status == status
        app.expect_remaining([2, 19])


@pytest.mark.parametrize("app", ["net-http"], indirect=True)
def test_the_applications_timeout_is_free_but_a_disconnect_is_not(app: Subject, relay: Relay) -> None:
    app.connect("statuses", addresses=[relay.address]).serve(count_if={"*": [200]})
    assert app.request(x_timeout_ms=10, x_status=504).status == 504
    assert app.call("peek")["remaining"] == [3, 20]
    with app.start(x_timeout_ms=60_000, x_status=504):
        app.expect_remaining([2, 19])
    assert not relay.wait_for("settle", 2).body.get("costs")


def test_a_free_request_credits_only_its_own_charge(app: Subject, block: str) -> None:
    app.connect("quotas").serve(count_if={"*": [401]})
    with app.start(x_block=block, x_cost=70) as connection:
        app.expect_remaining([30, 0])
        app.call("reset", rule="tokens")
        app.call("report", cost=90)
        os.remove(block)
        assert connection.getresponse().read() == b"handled"
    app.expect_remaining([10, 1])
    assert app.request(x_cost=0).status == 200


def test_a_limit_can_come_from_the_request(app: Subject) -> None:
    app.connect("bucket").serve()
    assert [app.request(x_limit=f"{n}/day").status for n in (1, 1, 2, 2)] == [200, 429, 200, 429]
    assert app.request().headers["ratelimit"].startswith('"tokens";r=7;')


def test_a_request_can_wait_until_allowed(app: Subject) -> None:
    app.connect("fast").serve(max_wait_ms=60_000)
    assert [app.request().status for _ in range(2)] == [200] * 2


@pytest.mark.parametrize("app", ["flask", "express", "net-http"], indirect=True)
def test_a_mistake_names_its_option(app: Subject) -> None:
    for name, value in [("trusted_proxies", ["*"]), ("trusted_proxies", ["10.0.0.0/33"]), ("ipv6_prefix", 129)]:
        with pytest.raises(DriverError, match="(?i)" + name.replace("_", "_?")):
            app.connect().serve(**{name: value})
