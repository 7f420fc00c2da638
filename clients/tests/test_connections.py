"""How every client connects, and leaves connections and addresses that have failed."""

import socket
from typing import Any

import pytest

from harness import HOST, Relay, Subject, polling


def test_tls_settings_that_offer_http2_still_work(client: Subject, secure: dict[str, Any]) -> None:
    assert client.connect(**secure, alpn=["h2", "http/1.1"]).call()["remaining"] == [2]


def test_a_server_that_is_not_ready_comes_after_ready_ones_and_before_failed_ones(
    client: Subject, relay: Relay, node: str
) -> None:
    with Relay(node) as second:

        def arrivals_after(peeks: int) -> list[int]:
            relay.calls, second.calls = [], []
            for _ in range(peeks):
                assert client.call("peek")["remaining"] == [3]
            return [len(relay.calls), len(second.calls)]

        client.connect(addresses=[relay.address, second.address])
        relay.is_ready = False
        assert arrivals_after(3) == [1, 2]
        second.is_ready = False
        assert arrivals_after(3) == [2, 1]
        relay.fault = "overload"
        assert arrivals_after(3) == [1, 3]
        second.shutdown()


def fill_pool(client: Subject, relay: Relay) -> set[int]:
    """Returns the source ports of the idle connections."""
    relay.delays["/v1/check"] = 0.1
    client.connect(addresses=[relay.address], timeout_ms=700)
    for _ in polling("four connections are idle"):
        if 503 not in client.call("burst", calls=4) and len(ports := {c.source_port for c in relay.calls[-4:]}) == 4:
            break
    relay.calls.clear()
    return ports


def test_connections_that_died_together_cost_one_call(client: Subject, relay: Relay) -> None:
    relay.dead_ports = fill_pool(client, relay)
    assert client.call()["status"] == 503
    client.call("peek")
    assert relay.calls[-1].source_port not in relay.dead_ports


def test_a_timeout_among_answers_keeps_the_other_connections(client: Subject, relay: Relay) -> None:
    ports = fill_pool(client, relay)
    relay.dead_ports = {min(ports)}
    statuses = client.call("burst", calls=4)
    client.call("peek")
    # On a busy machine, all of them may have timed out.
    assert relay.calls[-1].source_port in ports or statuses == [503] * 4


@pytest.mark.parametrize("client", ["python-sync", "python-async", "node"], indirect=True)
def test_a_host_name_outlives_its_resolver(client: Subject, relay: Relay) -> None:
    relay.fault = "close"
    client.driver("resolve", ips=[])
    assert client.connect(addresses=[f"http://{HOST}:{relay.server_port}"], timeout_ms=5000).call()["status"] == 503
    assert "no such host" in client.driver("warnings")
    client.driver("resolve", ips=["127.0.0.1"])
    assert client.call()["remaining"] == [2]
    client.driver("resolve", ips=[])
    assert client.call()["remaining"] == [1]
    if client.target != "python-sync":
        client.driver("resolve", ips=[], stall=True)
        assert client.call()["remaining"] == [0]


def test_a_host_name_can_move(client: Subject, secure: dict[str, Any]) -> None:
    client.driver("resolve", ips=["127.0.0.2"])
    address = secure["addresses"][0].replace("127.0.0.1", HOST)
    client.connect(addresses=[address], tls=secure["tls"], api_key=secure["api_key"])
    assert client.call()["status"] == 503
    client.driver("resolve", ips=["127.0.0.1"])
    for _ in polling("the new address is used"):
        if client.call()["status"] == 200:
            break


def test_an_ip_that_drops_packets_leaves_time_for_the_next(client: Subject, relay: Relay) -> None:
    relay.fault = "close"
    # With its queue full, the listener ignores further connections.
    with socket.create_server(("127.0.0.2", relay.server_port), backlog=0) as full:
        with socket.create_connection(full.getsockname()):
            client.driver("resolve", ips=["127.0.0.2", "127.0.0.1"])
            # Node's own pause between addresses is 250 ms.
            client.connect(addresses=[f"http://{HOST}:{relay.server_port}"], timeout_ms=240)
            assert any(client.call("peek")["status"] == 200 for _ in range(20))
        # Now it accepts a connection and never answers, so only starting with the other one works.
        full.listen(128)
        assert any(client.call("peek")["status"] == 200 for _ in range(20))


@pytest.mark.parametrize("client", ["node"], indirect=True)
def test_a_blocked_event_loop_is_no_failure_of_an_ip(client: Subject, relay: Relay) -> None:
    client.driver("resolve", ips=["127.0.0.1", "127.0.0.2"], stall_ms=300)
    assert client.connect(addresses=[f"http://{HOST}:{relay.server_port}"]).call()["status"] == 200
