"""What all middleware shares: a request's attributes, the response to a denial, and settling its reservation."""

import json
import math
import posixpath
import re
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from inspect import isawaitable, iscoroutinefunction
from typing import Generic, NamedTuple, TypedDict, TypeVar
from urllib.parse import quote

from ._address import AddressResolver
from ._client import AsyncClient
from ._messages import Attributes, Limits, RejectedError
from ._operations import BaseClient, Hold, Steps

R = TypeVar("R")


class Options(TypedDict, Generic[R], total=False):
    """Middleware options. R is the framework's request."""

    attributes: Callable[[R], Attributes]
    """Adds to the default attributes, or replaces some."""
    cost: Callable[[R], int | None]
    """None is the default of 1."""
    limits: Callable[[R], Limits | Awaitable[Limits | None] | None]
    """The customer's own limits. In ASGI middleware, the function may be async."""
    skip: Callable[[R], bool]
    """Requests that pass without a check, even during an outage."""
    count_if: Mapping[str, Callable[[int], bool]]
    """By rule name, or "*" for the other rules: the response statuses that count. The rest are free."""
    max_wait: float
    """Seconds for which a denied request is held and retried."""
    trusted_proxies: Sequence[str]
    forwarded_header: str
    ipv6_prefix: int


class Incoming(NamedTuple):
    method: str
    path: str
    """Percent-decoded."""
    route: str | None
    peer: str | None
    """None if the connection was reset before the server read its address."""
    header: Callable[[str], str | None]
    """Each character is one byte."""


@dataclass
class Admission:
    headers: Mapping[str, str] = field(default_factory=dict)
    status: int = 200
    refusal: bytes | None = None
    """The response body, if the request must not reach the application."""
    hold: Hold | None = None
    """The reservation, until it is settled. Every way out of the request must then reach `Gate.finish`."""
    response_status: int | None = None
    upgrades_unseen: bool = False
    """The handler writes a 101 to the socket itself. Its 200 or 500 comes only when that WebSocket has ended."""

    @property
    def has_slot(self) -> bool:
        return bool(self.hold and any(rule.algorithm == "concurrency" for rule in self.hold.decision.matched))

    def headers_to_set(self, present: Iterable[tuple[str, str]]) -> dict[str, str]:
        """Keeps what another limiter has set: its list items, and its X-RateLimit-* if it has less remaining."""
        headers = dict(self.headers)
        for name, value in ((name.lower(), value) for name, value in present if name.lower() in headers):
            if name in ("ratelimit", "ratelimit-policy"):
                headers[name] += f", {value}"
            elif name == "x-ratelimit-remaining" and value.isdecimal() and int(value) < int(headers[name]):
                for field_name in ("limit", "remaining", "reset"):
                    headers.pop(f"x-ratelimit-{field_name}", None)
        return headers

    def added_to(self, present: Sequence[tuple[str, str]]) -> list[tuple[str, str]]:
        headers = self.headers_to_set(present)
        return [*(line for line in present if line[0].lower() not in headers), *headers.items()]


class Gate(Generic[R]):
    def __init__(self, client: BaseClient, expected: type[BaseClient], options: Options[R]) -> None:
        if not isinstance(client, expected):
            raise TypeError(f"client: this middleware needs a leasehold.{expected.__name__}")
        for name, value in options.items():
            if name not in Options.__annotations__:
                raise TypeError(f"{name}: unknown option; use {', '.join(Options.__annotations__)}")
            if name == "limits" and expected is AsyncClient and callable(value):
                continue
            if name in ("attributes", "cost", "limits", "skip") and (not callable(value) or iscoroutinefunction(value)):
                raise TypeError(f"{name}: use a function of the request, without async")
        self._count_if = options.get("count_if", {})
        if not isinstance(self._count_if, Mapping) or not all(map(callable, self._count_if.values())):
            raise TypeError('count_if: map rule names to functions, such as {"*": lambda status: status < 500}')
        self._client = client
        self._options = options
        self._addresses = AddressResolver(
            options.get("trusted_proxies", ()),
            options.get("forwarded_header", "x-forwarded-for"),
            options.get("ipv6_prefix", 64),
        )

    def admit(self, request: R, incoming: Incoming) -> Steps[Admission]:
        options = self._options
        if "skip" in options and options["skip"](request):
            return Admission()
        if incoming.peer is None:
            return _refusal(503, {})
        attributes = self._attributes(incoming, incoming.peer)
        if "attributes" in options:
            attributes = {**attributes, **options["attributes"](request)}
        cost = options["cost"](request) if "cost" in options else 1
        limits = options["limits"](request) if "limits" in options else None
        if isawaitable(limits):
            limits = yield limits
        # Without a request id and a full reservation, a sidecar can answer from its leases.
        slots_only = not self._count_if or cost == 0
        max_wait = options.get("max_wait", 0)
        with self._client._delaying_close():
            try:
                decision = yield from self._client._decide(
                    "reserve", attributes, cost, None, max_wait, limits=limits, slots_only=slots_only
                )
            except RejectedError as error:
                self._client._warn("request refused", error)
                return _refusal(400 if error.status in (400, 413) else 500, {})
            if not decision.allowed:
                return _refusal(decision.status, decision.headers)
            return Admission(decision.headers, hold=self._client._keep(decision) if decision.reservation else None)

    def respond(self, admission: Admission, status: int) -> Steps[None]:
        """Records the first status. A request without a slot is settled now, before the end user can send another."""
        if admission.upgrades_unseen and status in (200, 500):
            status = 101
        admission.response_status = admission.response_status or status
        if not admission.has_slot:
            yield from self.finish(admission)

    def finish(self, admission: Admission) -> Steps[None]:
        """Settles the request, once. If it has no status, it stays charged."""
        hold, admission.hold = admission.hold, None
        if not hold:
            return
        try:
            for rule in hold.decision.matched:
                counts = self._count_if.get(rule.rule) or self._count_if.get("*")
                if counts and admission.response_status and not counts(admission.response_status):
                    hold.costs[rule.rule] = 0
        finally:
            try:
                yield from self._client._release(hold)
            except RejectedError as error:
                self._client._warn("settling failed", error)

    def _attributes(self, incoming: Incoming, peer: str) -> Attributes:
        method, route = incoming.method.upper(), incoming.route
        paths = [quote(path, safe="/!$&'()*+,;=:@", errors="replace") for path in _spellings(incoming.path, route)]
        return {
            # Frameworks answer HEAD with the GET handler.
            "method": "GET" if method == "HEAD" else method,
            "path": paths if len(paths) > 1 else paths[0],
            "route": route,
            "host": _host_name(incoming.header("host") or "") or None,
            "ip": self._addresses.resolve(peer, incoming.header(self._addresses.header) or ""),
            "api_key": _as_text(incoming.header("x-api-key") or "") or None,
        }


def _spellings(sent: str, route: str | None) -> list[str]:
    """Rules match any of these, and count by the first that matches."""
    # Waitress accepts a path without its first slash, and Werkzeug routes it.
    sent = "/" + sent.removeprefix("/")
    if not route:
        return [sent]
    # Python's `$` also matches before a final newline.
    path = sent if route.endswith("}") else sent.rstrip("\n")
    path = path.rstrip("/") + ("/" if route.endswith("/") else "") or "/"
    if path.lower() == route.lower():
        return [route]
    # A wildcard takes the end of the path too. Some handlers tell `a/` from `a`, and file servers take even `a/.` for `a`.
    resolved = posixpath.normpath(path) if path.endswith(("/.", "/..")) else path
    return list(dict.fromkeys([resolved, path, sent]))


def _host_name(host: str) -> str:
    """Drops the port even if it is malformed, as frameworks do."""
    name = "".join(host.partition("]")[:2]) if host.startswith("[") else host.partition(":")[0]
    return name.removesuffix(".").lower()


def _as_text(header: str) -> str:
    """Reads a header's bytes as UTF-8, or else as Latin-1."""
    try:
        return header.encode("latin-1").decode()
    except UnicodeError:
        return header


def body_length(status: int, headers: Iterable[tuple[str | bytes, str | bytes]]) -> float:
    """The bytes after which the end user has the whole response, and can send another request."""
    for name, value in headers:
        if name.lower() in ("content-length", b"content-length"):
            with suppress(ValueError):
                return int(value)
    return 0 if status in (204, 304) else math.inf


def with_braces(route: str) -> str:
    """Rewrites Flask's and Django's `<int:id>` as `{id}`."""
    return re.sub(r"<(?:[^<>]*:)?(\w+)>", r"{\1}", route)


def _refusal(status: int, headers: Mapping[str, str]) -> Admission:
    body = json.dumps({"title": HTTPStatus(status).phrase, "status": status}).encode()
    own = {"content-type": "application/problem+json", "content-length": str(len(body)), "cache-control": "no-store"}
    return Admission({**headers, **own}, status, body)
