"""Middleware for any WSGI application. It knows no routes; leasehold.flask and leasehold.django do."""

from collections.abc import Callable, Iterable
from functools import partial
from http import HTTPStatus
from typing import Any, Unpack
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from ._client import Client
from ._middleware import Gate, Incoming, Options
from ._wsgi import run_and_settle

__all__ = ["RateLimitMiddleware"]


class RateLimitMiddleware:
    """Checks each request. The functions among the options receive its environ."""

    def __init__(self, app: WSGIApplication, client: Client, **options: Unpack[Options[WSGIEnvironment]]) -> None:
        self.app = app
        self._client = client
        self._gate = Gate[WSGIEnvironment](client, Client, options)

    def __call__(self, environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        incoming = Incoming(
            method=environ["REQUEST_METHOD"],
            path=environ.get("PATH_INFO", "").encode("latin-1").decode(errors="replace"),
            route=None,
            peer=environ.get("REMOTE_ADDR", ""),
            header=lambda name: environ.get("HTTP_" + name.upper().replace("-", "_")),
        )
        admission = self._client._run(self._gate.admit(environ, incoming))
        if admission.refusal:
            start_response(f"{admission.status} {HTTPStatus(admission.status).phrase}", [*admission.headers.items()])
            return [] if incoming.method == "HEAD" else [admission.refusal]

        def start(status: str, headers: list[tuple[str, str]], exc_info: Any = None) -> Callable[[bytes], object]:
            self._client._run(self._gate.respond(admission, int(status[:3])))
            return start_response(status, admission.added_to(headers), exc_info)

        return run_and_settle(partial(self.app, environ), start, self._client, self._gate, [admission])
