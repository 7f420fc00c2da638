"""Rate limits for a Flask application or blueprint."""

from typing import Unpack

from flask import Blueprint, Flask, Request, Response, after_this_request, request

from ._client import Client
from ._middleware import Gate, Incoming, Options, with_braces

__all__ = ["rate_limit"]


def rate_limit(app: Flask | Blueprint, client: Client, **options: Unpack[Options[Request]]) -> None:
    """Checks each request, after the `before_request` functions that are already registered."""
    gate = Gate[Request](client, Client, options)

    @app.before_request
    def check() -> Response | None:
        route = with_braces(request.url_rule.rule) if request.url_rule else None
        incoming = Incoming(request.method, request.path, route, request.remote_addr or "", request.headers.get)
        admission = client._run(gate.admit(request, incoming))
        if admission.refusal:
            return Response(admission.refusal, admission.status, admission.headers)

        @after_this_request
        def settle(response: Response) -> Response:
            client._run(gate.settle(admission, response.status_code))
            response.headers.extend(admission.headers)
            return response

        return None
