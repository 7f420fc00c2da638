"""Runs the commands of the shared cases with the Python package. harness.py describes the protocol."""

import asyncio
import inspect
import json
import logging
import socket
import ssl
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from logging.handlers import BufferingHandler
from os.path import exists
from threading import Event, Thread
from typing import Any

import fastapi
import flask
import uvicorn
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.urls import include, path, re_path
from waitress.server import create_server

from leasehold import AsyncClient, Client, Decision, Hold, LeaseholdError, Override, Usage, asgi, wsgi
from leasehold.flask import rate_limit

Fields = dict[str, Any]


def work(header: Callable[[str], str | None]) -> int:
    if sleep_ms := header("x-sleep-ms"):
        time.sleep(int(sleep_ms) / 1000)
    while exists(header("x-block") or ""):
        time.sleep(0.005)
    return 200 if header("x-stream") else int(header("x-status") or 200)


def stream(header: Callable[[str], str | None]) -> Iterator[bytes]:
    while exists(header("x-stream") or ""):
        yield b"."
        time.sleep(0.005)
    if header("x-status") == "crash":
        raise ValueError("crash")


async def async_stream(header: Callable[[str], str | None]) -> AsyncIterator[bytes]:
    chunks = stream(header)
    while chunk := await asyncio.to_thread(next, chunks, b""):
        yield chunk


def fastapi_app(limiters: list[Fields]) -> Any:
    def handle(request: fastapi.Request) -> fastapi.Response:
        if "x-stream" in request.headers:
            return fastapi.responses.StreamingResponse(async_stream(request.headers.get), work(request.headers.get))
        return fastapi.Response("handled", work(request.headers.get))

    app, admin, api, orgs = fastapi.FastAPI(), fastapi.FastAPI(), fastapi.APIRouter(), fastapi.APIRouter()
    api.post("/login")(handle)
    admin.post("/login")(handle)
    orgs.get("/apiKeys")(handle)
    app.include_router(api, prefix="/api/v1")
    app.include_router(orgs, prefix="/myOrgs/{org}")
    app.mount("/admin", admin)
    app.get("/items")(handle)
    app.get("/users/{id:str}")(handle)
    app.get("/docs/{rest:path}")(handle)
    app.mount("/legacy", fastapi.Response("handled"))
    for options in reversed(limiters):
        app.add_middleware(asgi.RateLimitMiddleware, **options)
    return app


def flask_app(limiters: list[Fields]) -> Any:
    def handle(**_: str) -> tuple[str | Iterator[bytes], int]:
        header = flask.request.headers.get
        return stream(header) if header("x-stream") else "handled", work(header)

    app, api = flask.Flask(__name__), flask.Blueprint("api", __name__)
    app.url_map.strict_slashes = False
    api.post("/login")(handle)
    app.register_blueprint(api, url_prefix="/api/v1")
    app.post("/admin/login")(handle)
    for rule in ("/items", "/users/<string:id>", "/myOrgs/<org>/apiKeys", "/docs/<path:rest>", "/legacy/<path:rest>"):
        app.get(rule)(handle)
    for options in limiters:
        rate_limit(app, **options)
    return app


def wsgi_app(limiters: list[Fields]) -> Any:
    return wsgi.RateLimitMiddleware(wsgi_app(limiters[1:]), **limiters[0]) if limiters else flask_app([])


def view(request: HttpRequest, **_: str) -> HttpResponseBase:
    if "x-stream" in request.headers:
        chunks = async_stream(request.headers.get) if hasattr(request, "scope") else stream(request.headers.get)
        return StreamingHttpResponse(chunks, status=work(request.headers.get))
    return HttpResponse("handled", status=work(request.headers.get), headers={"content-length": "7"})


settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="test", LOGGING_CONFIG=None)
urlpatterns = [
    path("api/v1/", include([re_path(r"^login/?$", view)])),
    re_path(r"^myOrgs(?:/(?P<org>[^/]+))?/", include([path("apiKeys", view)])),
    path("admin/login", view),
    path("items", view),
    path("users/<str:id>", view),
    path("docs/<path:rest>", view),
    re_path(r"^legacy/(?P<rest>[\w/]+)$", view),
]


def direct_check(get_response: Callable[[HttpRequest], HttpResponse]) -> Callable[[HttpRequest], HttpResponse]:
    """Django has one LEASEHOLD setting, so an application writes its second limiter itself."""

    def middleware(request: HttpRequest) -> HttpResponse:
        options = settings.LIMITERS[1]
        decision = options["client"].check(options["attributes"](request), limits=options["limits"](request))
        response = get_response(request) if decision else HttpResponse(status=decision.status)
        for name, value in decision.headers.items():
            response[name] = value
        return response

    return middleware


def django_app(limiters: list[Fields], build: Callable[[], Any] = get_wsgi_application) -> Any:
    settings.MIDDLEWARE = ["leasehold.django.RateLimitMiddleware", f"{__name__}.direct_check"][: len(limiters)]
    settings.LEASEHOLD, settings.LIMITERS = limiters[0] if limiters else {}, limiters
    return build()


BUILDERS: dict[str, Callable[[list[Fields]], Any]] = {
    "fastapi": fastapi_app,
    "flask": flask_app,
    "wsgi": wsgi_app,
    "django": django_app,
    "django-asgi": lambda limiters: django_app(limiters, get_asgi_application),
}
current: Fields = {}
warnings = BufferingHandler(1000)
loop = asyncio.new_event_loop()
getaddrinfo = socket.getaddrinfo


@cache
def listen(*, is_asgi: bool, slot: str) -> int:
    """One server for all cases, which runs the latest application."""

    def app(*arguments: object) -> Any:
        return current[slot](*arguments)

    # asyncio disables Nagle's algorithm only if the protocol is named.
    listener = socket.socket(proto=socket.IPPROTO_TCP)
    listener.bind(("127.0.0.1", 0))
    listener.listen()
    if is_asgi:
        config = uvicorn.Config(app, interface="asgi3", lifespan="off", proxy_headers=False, log_config=None)
        Thread(target=uvicorn.Server(config).run, args=[[listener]], daemon=True).start()
    else:
        server = create_server(app, sockets=[listener], clear_untrusted_proxy_headers=False)
        Thread(target=server.run, daemon=True).start()
    return int(listener.getsockname()[1])


def serve(target: str, *, unprotected: bool = False, stacked: bool = False, **options: Any) -> int:
    def headers(request: Any) -> Any:
        return (flask.Request(request) if target == "wsgi" else request).headers

    def limits(request: Any) -> Fields:
        return {"tokens": headers(request).get("x-limit")}

    async def async_limits(request: Any) -> Fields:
        return limits(request)

    options |= {
        "client": current["client"],
        "attributes": lambda request: {"user": headers(request).get("X-User")},
        "cost": lambda request: int(headers(request).get("x-cost", 1)),
        "limits": async_limits if target == "fastapi" else limits,
        "skip": lambda request: "x-skip" in headers(request),
        "count_if": {rule: statuses.__contains__ for rule, statuses in options.get("count_if", {}).items()},
    }
    inner = options | {"attributes": lambda request: {"inner": headers(request).get("x-user")}}
    slot = "unprotected" if unprotected else "protected"
    current[slot] = BUILDERS[target]([] if unprotected else [options, inner] if stacked else [options])
    return listen(is_asgi=target in ("fastapi", "django-asgi"), slot=slot)


def connect(target: str, tls: Fields | None = None, alpn: list[str] | None = None, **options: Any) -> None:
    close()
    if tls:
        options["tls"] = ssl.create_default_context(cafile=tls["ca"])
        if alpn:
            options["tls"].set_alpn_protocols(alpn)
        if "cert" in tls:
            options["tls"].load_cert_chain(tls["cert"], tls["key"])
    current["client"] = (AsyncClient if target in ("fastapi", "python-async") else Client)(**options)
    warnings.flush()


def resolve(ips: list[str], stall: bool = False) -> None:
    def look_up(host: str, *arguments: Any, **named: Any) -> Any:
        if host != "leasehold.test":
            return getaddrinfo(host, *arguments, **named)
        if stall:
            Event().wait()
        if not ips:
            raise socket.gaierror("no such host")
        return [found for ip in ips for found in getaddrinfo(ip, *arguments, **named)]

    vars(socket)["getaddrinfo"] = look_up


async def burst(calls: int, attributes: Fields, stall_ms: int = 0) -> list[int]:
    if isinstance(client := current["client"], Client):
        with ThreadPoolExecutor(calls) as threads:
            return [decision.status for decision in threads.map(client.check, [attributes] * calls)]
    decisions = asyncio.gather(*(client.check(attributes) for _ in range(calls)))
    loop.call_soon(time.sleep, stall_ms / 1000)
    return [decision.status for decision in await decisions]


def close() -> None:
    if isinstance(client := current.get("client"), AsyncClient):
        asyncio.run_coroutine_threadsafe(client.aclose(), loop).result()
    elif client:
        client.close()


def hold(
    block: str = "", true_cost: int | None = None, costs: Fields | None = None, crash: bool = False, **fields: Any
) -> object:
    def use(held: Hold) -> bool:
        while exists(block) and not held.lost:
            time.sleep(0.005)
        held.cost, held.costs = true_cost, costs or {}
        if crash:
            raise ValueError("crash")
        return held.lost

    async def use_async() -> bool:
        async with current["client"].hold(**fields) as held:
            return await asyncio.to_thread(use, held)

    if isinstance(current["client"], AsyncClient):
        return use_async()
    with current["client"].hold(**fields) as held:
        return use(held)


async def reserve_and_cancel(block: str, **fields: Any) -> None:
    task = asyncio.create_task(current["client"].reserve(**fields))
    await asyncio.to_thread(work, {"x-block": block}.get)
    task.cancel()


def run(do: str, **fields: Any) -> object:
    for name in ("timeout", "max_wait", "ttl", "deadline"):
        if f"{name}_ms" in fields:
            fields[name] = fields.pop(f"{name}_ms") / 1000
    if do == "connect":
        connect(**fields)
        return None
    if do == "resolve":
        resolve(**fields)
        return None
    if do == "close":
        close()
        return None
    if do == "serve":
        return serve(**fields)
    if do == "burst":
        return burst(**fields)
    if do == "warnings":
        return "\n".join(record.getMessage() for record in warnings.buffer)
    if do == "hold":
        return hold(**fields)
    if "block" in fields:
        return reserve_and_cancel(**fields)
    if deadline := fields.pop("deadline", None):
        return asyncio.wait_for(getattr(current["client"], do)(**fields), deadline)
    return getattr(current["client"], do)(**fields)


def describe(value: Decision | Usage | Override) -> Fields:
    if isinstance(value, Usage):
        times = {"reset_ms": value.reset_after * 1000, "locked_ms": value.locked_for * 1000}
        counts = {"used": value.used, "remaining": value.remaining, "crash_charge": value.crash_charge}
        return {"rule": value.rule, "limit": value.limit, **counts, **times}
    if isinstance(value, Override):
        return {
            "rule": value.rule,
            "attributes": value.attributes,
            "limit": value.limit,
            "burst": value.burst or 0,
            "active": value.active,
            "expires_ms": value.expires_at.timestamp() * 1000 if value.expires_at else 0,
        }
    return {
        "status": value.status,
        "degraded": value.degraded,
        "retry_ms": (value.retry_after or 0) * 1000,
        "remaining": [rule.remaining for rule in value.matched],
        **({"reservation": value.reservation} if value.reservation else {}),
        **({"request_id": value.request_id} if value.request_id else {}),
    }


if __name__ == "__main__":
    logging.getLogger("leasehold").addHandler(warnings)
    Thread(target=loop.run_forever, daemon=True).start()
    for line in sys.stdin:
        try:
            result = run(**json.loads(line))
            if inspect.iscoroutine(result):
                result = asyncio.run_coroutine_threadsafe(result, loop).result()
            reply = {"result": result}
        except (LeaseholdError, TimeoutError, TypeError, ValueError) as error:
            reply = {"error": f"{type(error).__name__}: {error}", "request_id": getattr(error, "request_id", None)}
        print(json.dumps(reply, default=describe), flush=True)
