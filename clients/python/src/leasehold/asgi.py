"""Middleware for FastAPI, Starlette and other ASGI applications."""

import math
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Unpack

from ._address import has_lost_peer
from ._client import AsyncClient
from ._middleware import Gate, Incoming, Options, body_length
from ._operations import Steps

__all__ = ["RateLimitMiddleware", "Request"]

# Ends the search for an application's routes if its `app` attributes form a cycle.
WRAPPERS_MAX = 64

Scope = MutableMapping[str, Any]
Message = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[Message]]
Send = Callable[[Message], Awaitable[None]]
App = Callable[[Scope, Receive, Send], Awaitable[None]]


@dataclass(frozen=True)
class Request:
    """What the functions among the options receive."""

    method: str
    path: str
    headers: Mapping[str, str]
    scope: Scope


class RateLimitMiddleware:
    """Checks each HTTP request and WebSocket handshake."""

    def __init__(self, app: App, client: AsyncClient, **options: Unpack[Options[Request]]) -> None:
        self.app = app
        self._client = client
        self._gate = Gate[Request](client, AsyncClient, options)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] not in ("http", "websocket"):
            await self.app(scope, receive, send)
            return
        admission = await self._client._run(self._gate.admit(*self._describe(scope)))
        if admission.refusal:
            headers = _encode(admission.headers.items())
            kind = "http.response" if scope["type"] == "http" else "websocket.http.response"
            if scope["type"] == "http" or kind in (scope.get("extensions") or {}):
                await send({"type": f"{kind}.start", "status": admission.status, "headers": headers})
                await send({"type": f"{kind}.body", "body": admission.refusal})
            else:
                await send({"type": "websocket.close"})
            return

        async def settle(steps: Steps[None]) -> None:
            if admission.hold:
                await self._client._run_shielded(steps)

        async def respond(status: int) -> None:
            # With a slot there is no call to shield, and yielding to the event loop would let a disconnect in.
            await (self._client._run if admission.has_slot else settle)(self._gate.respond(admission, status))

        unsent = math.inf
        withheld: Message | None = None
        disconnected = False

        async def send_with_headers(message: Message) -> None:
            nonlocal unsent, withheld
            if message["type"] in ("http.response.start", "websocket.http.response.start", "websocket.accept"):
                headers = _encode(admission.added_to(_decode(message.get("headers", ()))))
                message = withheld = {**message, "headers": headers}
                await respond(message.get("status", 101))
            if admission.hold and message["type"] in ("http.response.start", "websocket.http.response.start"):
                unsent = body_length(message["status"], message["headers"])
            elif message["type"] in ("http.response.body", "websocket.http.response.body"):
                unsent = unsent - len(message.get("body", b"")) if message.get("more_body") else 0
            elif message["type"] == "websocket.close":
                # The server answers 403, unless the handshake already has its status.
                await respond(403)
                unsent = 0
            if unsent <= 0:
                # Before the end user can send another request, and before the application's background tasks.
                await settle(self._gate.finish(admission))
            withheld = None
            await send(message)

        async def receive_and_note_disconnect() -> Message:
            nonlocal disconnected
            message = await receive()
            disconnected |= message["type"] in ("http.disconnect", "websocket.disconnect")
            return message

        async def respond_as_server() -> None:
            """The server answers 500 if the application ends without a status."""
            # An end user can make a request fail by disconnecting, which must not make it free.
            if not disconnected:
                await respond(500)

        try:
            await self.app(scope, receive_and_note_disconnect, send_with_headers)
            if withheld:
                # A disconnect cancelled the response while it was settled. Outer middleware still needs its status.
                with suppress(OSError):
                    await send(withheld)
        except Exception:
            await respond_as_server()
            raise
        else:
            await respond_as_server()
        finally:
            await settle(self._gate.finish(admission))

    def _describe(self, scope: Scope) -> tuple[Request, Incoming]:
        lines = [(name.lower(), value) for name, value in _decode(scope["headers"])]

        def header(wanted: str) -> str:
            values = [value for name, value in lines if name == wanted]
            # The application authenticates the first key, so a second must not start a new counter.
            return ",".join(values[:1] if wanted == "x-api-key" else values)

        # Rules name paths without the prefix that the application is deployed under, but with that of a mount.
        root = scope.get("app_root_path", scope.get("root_path", ""))
        path = scope["path"].removeprefix(root) if scope["path"].startswith(f"{root}/") else scope["path"]
        router = scope.get("router") or scope.get("app") or self.app
        route = _route(_routes_of(router), {**scope, "root_path": root})
        request = Request(scope.get("method", "GET"), path, _Headers(lines), scope)
        peer = None if has_lost_peer(scope) else (scope.get("client") or ("",))[0]
        return request, Incoming(request.method, path, route, peer, header)


class _Headers(Mapping[str, str]):
    """The first value of each header, by its name in any case."""

    def __init__(self, lines: list[tuple[str, str]]) -> None:
        self._first = dict(reversed(lines))

    def __getitem__(self, name: str) -> str:
        return self._first[name.lower()]

    def __iter__(self) -> Iterator[str]:
        return iter(self._first)

    def __len__(self) -> int:
        return len(self._first)


def _decode(headers: Iterable[tuple[bytes, bytes]]) -> list[tuple[str, str]]:
    return [(name.decode("latin-1"), value.decode("latin-1")) for name, value in headers]


def _encode(headers: Iterable[tuple[str, str]]) -> list[tuple[bytes, bytes]]:
    return [(name.encode("latin-1"), value.encode("latin-1")) for name, value in headers]


def _routes_of(app: object) -> Any:
    """Starlette's routes of an application, also behind middleware, which by convention keeps it in `app`."""
    for _ in range(WRAPPERS_MAX):
        if app is None:
            break
        routes = getattr(app, "routes", None)
        if isinstance(routes, Sequence) and routes and hasattr(routes[0], "matches"):
            return routes
        app = getattr(app, "app", None)
    return ()


def _route(routes: Any, scope: Scope) -> str | None:
    """The route that Starlette's router will choose. Middleware runs before it does."""
    # Newer versions of FastAPI keep included routers nested.
    flatten = getattr(sys.modules.get("fastapi.routing"), "iter_route_contexts", iter)
    for route in flatten(routes):
        if not hasattr(route, "matches"):
            return None
        match, child = route.matches(scope)
        if match.name != "FULL":
            continue
        template: str = getattr(route, "path_format", None) or ""
        if hasattr(route, "routes") and (mounted := route.routes or _routes_of(route.app)):
            if rest := _route(mounted, {**scope, **child}):
                return template.removesuffix("/{path}") + rest
            # Middleware in between may still rewrite the path, or answer itself.
            if route.routes:
                return None
        return template or None
    return None
