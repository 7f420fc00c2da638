"""Middleware for Django, under WSGI or ASGI. The setting LEASEHOLD holds `client` and the options."""

import re
import threading
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from weakref import WeakKeyDictionary

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import request_finished
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.urls import LocalePrefixPattern

from ._address import has_lost_peer
from ._client import Client
from ._middleware import Admission, Gate, Incoming, with_braces

__all__ = ["RateLimitMiddleware"]


class RateLimitMiddleware:
    """Checks each request just before its view, when the route and `request.user` are known."""

    def __init__(self, get_response: Callable[[HttpRequest], HttpResponseBase]) -> None:
        if "client" not in getattr(settings, "LEASEHOLD", {}):
            raise ImproperlyConfigured('LEASEHOLD: set it to {"client": leasehold.Client(...)}')
        options = settings.LEASEHOLD.copy()
        self._get_response = get_response
        self._client: Client = options.pop("client")
        self._gate = Gate[HttpRequest](self._client, Client, options)
        self._key = f"leasehold.admission.{id(self)}"
        # A request has its thread to itself, under ASGI too. The signal also covers a response that is never sent.
        # A threading.local from before gevent's patching would be shared by all greenlets.
        self._open = WeakKeyDictionary[threading.Thread, list[tuple[HttpRequest, Admission]]]()
        # Closing any response sends that signal, even inside a view or a stream.
        self._running: set[HttpRequest] = set()
        request_finished.connect(self._request_finished)

    def __call__(self, request: HttpRequest) -> HttpResponseBase:
        # A subrequest is checked by itself, even if it has the META of its parent.
        parent = {self._key: request.META.pop(self._key)} if self._key in request.META else {}
        self._running.add(request)
        try:
            response = self._get_response(request)
            if self._key not in request.META:
                # A request that reached no view, such as a 404, counts too.
                response = self.process_view(request) or response
        except BaseException:
            if admission := request.META.get(self._key):
                self._finish(admission)
            raise
        finally:
            self._running.discard(request)
            admission = request.META.pop(self._key, None)
            request.META.update(parent)
        if admission and not admission.refusal:
            self._client._run(self._gate.respond(admission, response.status_code))
            for name, value in admission.headers_to_set(response.items()).items():
                response[name] = value
            if admission.hold and isinstance(response, StreamingHttpResponse):
                self._finish_after_stream(request, admission, response)
            else:
                self._finish(admission)
        return response

    def process_view(self, request: HttpRequest, *_: object) -> HttpResponse | None:
        # Inner middleware that retries calls this again.
        admission = request.META.get(self._key) or self._admit(request)
        if admission.refusal:
            return HttpResponse(admission.refusal, status=admission.status, headers=dict(admission.headers))
        return None

    def _admit(self, request: HttpRequest) -> Admission:
        # If an option's function raises, __call__ must not run it again.
        request.META[self._key] = None
        path, route = _path_and_route(request)
        peer = None if has_lost_peer(getattr(request, "scope", {})) else request.META.get("REMOTE_ADDR", "")
        incoming = Incoming(request.method or "", path, route, peer, request.headers.get)
        admission = request.META[self._key] = self._client._run(self._gate.admit(request, incoming))
        if admission.hold:
            # Outer middleware that retries can discard a stream unread, so a request can have several.
            thread = threading.current_thread()
            self._open[thread] = [(request, admission), *(one for one in self._open.get(thread, ()) if one[1].hold)]
        return admission

    def _finish_after_stream(self, request: HttpRequest, admission: Admission, response: StreamingHttpResponse) -> None:
        """Under ASGI, Django sends no signal if a stream raises."""

        def stream(content: Iterable[bytes]) -> Iterator[bytes]:
            try:
                self._running.add(request)
                for chunk in content:
                    self._running.discard(request)
                    yield chunk
                    self._running.add(request)
            finally:
                self._running.discard(request)
                self._finish(admission)

        async def async_stream(content: AsyncIterable[bytes]) -> AsyncIterator[bytes]:
            try:
                async for chunk in content:
                    yield chunk
            finally:
                await sync_to_async(self._finish, thread_sensitive=False)(admission)

        content = response.streaming_content
        response.streaming_content = async_stream(content) if isinstance(content, AsyncIterable) else stream(content)

    def _request_finished(self, **_: object) -> None:
        thread = threading.current_thread()
        entries = self._open.pop(thread, [])
        if running := [entry for entry in entries if entry[0] in self._running]:
            self._open[thread] = running
        for request, admission in entries:
            if request not in self._running:
                self._finish(admission)

    def _finish(self, admission: Admission) -> None:
        self._client._run(self._gate.finish(admission))


def _path_and_route(request: HttpRequest) -> tuple[str, str | None]:
    path, match = request.path_info, request.resolver_match
    if not match:
        return path, None
    route = match.route
    # With i18n_patterns, every language leads to the same view.
    if match.tried and isinstance(pattern := match.tried[-1][0].pattern, LocalePrefixPattern):
        path = "/" + path[1:].removeprefix(pattern.language_prefix)
        route = route.removeprefix(pattern.language_prefix)
    # re_path: named groups become parameters; anchors, an optional final slash and escapes go.
    route = re.sub(r"\(\?P<(\w+)>(?:[^()]|\([^()]*\))*\)", r"{\1}", route)
    # Optional parts are written as if present.
    route = re.sub(r"\(\?:([^()|]*)\)\?", r"\1", route)
    route = re.sub(r"^\^|(/\?)?(\$|\\Z)?$|\\(?=[.-])", "", route)
    return path, "/" + with_braces(route)
