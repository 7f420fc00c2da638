"""Rate limits for a Flask application or blueprint."""

from collections.abc import Iterable
from typing import Any, Unpack
from wsgiref.types import StartResponse, WSGIEnvironment

from flask import Blueprint, Flask, Request, Response, after_this_request, request

from ._client import Client
from ._middleware import Admission, Gate, Incoming, Options, with_braces
from ._wsgi import run_and_settle, settle

__all__ = ["rate_limit"]


def rate_limit(app: Flask | Blueprint, client: Client, **options: Unpack[Options[Request]]) -> None:
    """Checks each request, after the `before_request` functions that are already registered."""
    gate = Gate[Request](client, Client, options)
    key = f"leasehold.admissions.{id(gate)}"

    def wrap(application: Any) -> None:
        """Flask's own hooks miss the end of a file, and of a response that another hook replaces."""
        inner = application.wsgi_app

        def wsgi_app(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
            admissions: list[Admission] = []

            def run(start: StartResponse) -> Any:
                # Emptied in place, because a copy of the environ can outlive this call.
                running = environ[key] = [admissions]
                try:
                    return inner(environ, start)
                finally:
                    running.clear()

            return run_and_settle(run, start_response, client, gate, admissions)

        application.wsgi_app = wsgi_app

    if isinstance(app, Blueprint):
        app.record_once(lambda state: wrap(state.app))
    else:
        wrap(app)

    @app.before_request
    def check() -> Response | None:
        route = with_braces(request.url_rule.rule) if request.url_rule else None
        incoming = Incoming(request.method, request.path, route, request.remote_addr or "", request.headers.get)
        admission = client._run(gate.admit(request, incoming))
        if admission.refusal:
            return Response(admission.refusal, admission.status, admission.headers)
        admission.upgrades_unseen = bool(request.url_rule and request.url_rule.websocket)
        running = request.environ.get(key)
        (running[0] if running else vars(request).setdefault(key, [])).append(admission)

        @after_this_request
        def respond(response: Response) -> Response:
            client._run(gate.respond(admission, response.status_code))
            response.headers.update(admission.headers_to_set(response.headers))
            return response

        return None

    @app.teardown_request
    def settle_outside_wsgi_app(error: BaseException | None) -> None:
        settle(client, gate, vars(request).pop(key, ()), error)
