"""Django requests that reach the middleware or a view more than once."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from typing import Any
from uuid import uuid4

import django
import pytest
from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.test import RequestFactory, override_settings
from django.urls import path

from harness import TIMEOUT_SECONDS, Relay
from leasehold import Client

LIMITER, RETRY = "leasehold.django.RateLimitMiddleware", f"{__name__}.retry"

urlpatterns = [path("", lambda request: settings.VIEW(request))]


def retry(get_response: Callable[[HttpRequest], HttpResponse]) -> Callable[[HttpRequest], HttpResponse]:
    def middleware(request: HttpRequest) -> HttpResponse:
        response = get_response(request)
        return response if response.status_code == 200 else get_response(request)

    return middleware


class Site:
    def __init__(self, client: Client) -> None:
        self.client, self.user, self.handler = client, {"user": uuid4().hex}, BaseHandler()

    def get(self, middleware: list[str], view: Callable[[HttpRequest], HttpResponseBase], **more: Any) -> int:
        options = {"client": self.client, "attributes": lambda _: self.user, "limits": lambda _: {"slots": 2}, **more}
        with override_settings(MIDDLEWARE=middleware, LEASEHOLD=options, VIEW=view):
            self.handler.load_middleware()
            response = self.handler.get_response(RequestFactory().get("/"))
        self.body = b"".join(response)
        response.close()
        return response.status_code

    def used(self) -> list[int]:
        """Tokens and slots."""
        return [usage.used for usage in self.client.usage(self.user)]


@pytest.fixture
def site(relay: Relay) -> Iterator[Site]:
    if not settings.configured:
        settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], LOGGING_CONFIG=None)
        django.setup()
    with Client(relay.address, domain="quotas", on_unavailable="deny", timeout=TIMEOUT_SECONDS) as client:
        yield Site(client)


def test_a_retried_view_is_charged_once_by_its_last_status(site: Site) -> None:
    statuses = iter([409, 200, 409, 500])
    for status in (200, 500):
        count_if = {"*": lambda status: status < 500}
        assert site.get([LIMITER, RETRY], lambda _: HttpResponse(status=next(statuses)), count_if=count_if) == status
        assert site.used() == [1, 0]


def test_a_refusal_is_repeated(site: Site, relay: Relay) -> None:
    assert site.get([LIMITER, RETRY], lambda _: HttpResponse(), cost=lambda _: 101) == 429
    assert len(relay.calls) == 1


def test_a_retry_does_not_skip_a_check_that_raised(site: Site) -> None:
    assert site.get([LIMITER, RETRY], lambda _: HttpResponse(), cost=lambda _: int("crash")) == 500


def test_a_stream_that_outer_middleware_discards_releases_its_slot(site: Site) -> None:
    statuses = iter([409, 200])
    assert site.get([RETRY, LIMITER], lambda _: StreamingHttpResponse([b"."], status=next(statuses))) == 200
    assert site.used() == [2, 0]


def test_a_subrequest_that_shares_meta_is_a_request_of_its_own(site: Site) -> None:
    views: list[Callable[[HttpRequest], HttpResponseBase]] = [site.handler.get_response, lambda _: HttpResponse()]
    assert site.get([LIMITER], lambda request: views.pop(0)(request)) == 200
    assert site.used() == [2, 0]


def test_a_response_that_a_view_closes_does_not_end_its_request(site: Site) -> None:
    def view(_: HttpRequest) -> HttpResponse:
        HttpResponse().close()
        return HttpResponse(status=503 if site.used() == [1, 1] else 200)

    assert site.get([LIMITER], view, count_if={"*": lambda status: status < 500}) == 503
    assert site.used() == [0, 0]


def test_a_response_that_a_stream_closes_does_not_release_its_slot(site: Site) -> None:
    def content() -> Iterator[str]:
        for _ in range(2):
            HttpResponse().close()
            yield str(site.used())

    site.get([LIMITER], lambda _: StreamingHttpResponse(content()))
    assert (site.body, site.used()) == (b"[1, 1][1, 1]", [1, 0])


def test_stacked_limiters_each_charge_once(site: Site) -> None:
    assert site.get([LIMITER, LIMITER], lambda _: HttpResponse()) == 200
    assert site.used() == [2, 0]


def test_a_propagated_exception_releases_the_slot(site: Site) -> None:
    with override_settings(DEBUG_PROPAGATE_EXCEPTIONS=True), pytest.raises(ValueError, match="crash"):
        site.get([LIMITER], lambda _: HttpResponse(int("crash")))
    assert site.used() == [1, 0]


PRELOADED = """
import sys
import django, gevent, gevent.monkey, leasehold
from django.conf import settings
from django.core.handlers.base import BaseHandler
from django.http import HttpResponse, StreamingHttpResponse
from django.test import RequestFactory
from django.urls import path

client, user = leasehold.Client(sys.argv[1], domain="quotas", on_unavailable="deny", timeout=60), {"user": sys.argv[2]}
options = {"client": client, "attributes": lambda request: user if request.path == "/" else {}}
urlpatterns = [path("", lambda _: StreamingHttpResponse([b"."])), path("other", lambda _: HttpResponse())]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], MIDDLEWARE=[sys.argv[3]], LEASEHOLD=options)
django.setup()
handler = BaseHandler()
handler.load_middleware()
gevent.monkey.patch_all(ssl=False)

stream = gevent.spawn(handler.get_response, RequestFactory().get("/")).get()
gevent.spawn(lambda: handler.get_response(RequestFactory().get("/other")).close()).get()
print(client.usage(user)[1].used)
"""


def test_a_greenlet_releases_only_its_own_slots_if_gevent_starts_after_the_application(node: str) -> None:
    command = [sys.executable, "-c", PRELOADED, node, uuid4().hex, LIMITER]
    assert subprocess.check_output(command, timeout=TIMEOUT_SECONDS) == b"1\n"
