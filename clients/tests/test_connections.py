"""How every client connects, and leaves connections and addresses that have failed."""

import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from harness import Driver, Relay, Subject, polling


def test_tls_settings_that_offer_http2_still_work(client: Subject, secure: dict[str, Any]) -> None:
    assert client.connect(**secure, alpn=["h2", "http/1.1"]).call()["remaining"] == [2]


def test_one_call_probes_an_address_that_failed(drivers: dict[str, Driver], relay: Relay, node: str) -> None:
    # The languages share one wait. Both Python clients choose addresses with the same code.
    clients = [Subject(driver, language, node) for language, driver in drivers.items()]

    def arrivals(at: Relay) -> list[int]:
        return [sum(call.attributes["user"] == client.user for call in at.calls) for client in clients]

    with Relay(node) as second, ThreadPoolExecutor(len(clients)) as threads:
        relay.fault = "overload"
        for client in clients:
            client.connect(addresses=[relay.address, second.address]).call("peek")
        time.sleep(5.1)
        relay.fault, relay.calls, second.calls = "", [], []
        with relay.pause:
            bursts = [threads.submit(client.call, "burst", calls=5) for client in clients]
            for _ in polling("every call has chosen an address"):
                if len(relay.calls + second.calls) == 5 * len(clients):
                    break
        assert [burst.result().count(200) for burst in bursts] == [3, 3, 3]
        second.shutdown()
    assert arrivals(relay) == [1, 1, 1]
    for client in clients:
        client.call()
    assert arrivals(relay) == [2, 2, 2]
