"""How every client connects, and leaves connections and addresses that have failed."""

from typing import Any

from harness import Subject


def test_tls_settings_that_offer_http2_still_work(client: Subject, secure: dict[str, Any]) -> None:
    assert client.connect(**secure, alpn=["h2", "http/1.1"]).call()["remaining"] == [2]
