"""Flask requests that do not take the usual way through `wsgi_app`."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from uuid import uuid4

import pytest
from flask import Blueprint, Flask, request

from harness import TIMEOUT_SECONDS
from leasehold import Client
from leasehold.flask import rate_limit


class Site:
    def __init__(self, client: Client) -> None:
        self.client, self.user, self.app = client, {"user": uuid4().hex}, Flask(__name__)

    def limit(self, scope: Flask | Blueprint) -> None:
        rate_limit(scope, self.client, attributes=lambda _: self.user, count_if={"*": lambda status: status < 500})
        scope.get("/<status>")(lambda status: ("handled", int(status)))

    def used(self) -> list[int]:
        """Tokens and slots."""
        return [usage.used for usage in self.client.usage(self.user)]


@pytest.fixture
def site(node: str) -> Iterator[Site]:
    with Client(node, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS) as client:
        yield Site(client)


@pytest.mark.parametrize("scope", ["app", "blueprint"])
@pytest.mark.parametrize(("status", "tokens"), [("200", 1), ("500", 0), ("crash", 0)])
def test_a_direct_dispatch_is_settled_at_teardown(site: Site, scope: str, status: str, tokens: int) -> None:
    blueprint = Blueprint("api", __name__)
    site.limit(site.app if scope == "app" else blueprint)
    site.app.register_blueprint(blueprint)
    with suppress(ValueError), site.app.test_request_context(f"/{status}"):
        site.app.full_dispatch_request()
        assert site.used() == [1, 1]
    assert site.used() == [tokens, 0]


def test_a_dispatch_with_the_environ_of_an_ended_request_is_settled(site: Site) -> None:
    copies = []
    site.limit(site.app)
    site.app.before_request(lambda: copies.append(dict(request.environ)))
    site.app.test_client().get("/200").close()
    with site.app.request_context(copies[0]):
        site.app.full_dispatch_request()
    assert site.used() == [2, 0]


def test_a_request_behind_lazy_wsgi_middleware_is_settled(site: Site) -> None:
    inner = site.app.wsgi_app

    def lazy(*arguments: Any) -> Iterator[bytes]:
        yield from inner(*arguments)

    vars(site.app)["wsgi_app"] = lazy
    site.limit(site.app)
    assert site.app.test_client().get("/200", buffered=True).text == "handled"
    assert site.used() == [1, 0]
