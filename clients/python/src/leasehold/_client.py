"""Failover, deadlines and waiting. Each operation is written once, as a generator of I/O steps that both clients run."""

import asyncio
import logging
import math
import random
import ssl
import time
from collections.abc import Generator, Sequence
from functools import cached_property
from typing import Any, Literal, NamedTuple, Self, TypeVar, cast
from uuid import uuid4

from ._messages import Attributes, Decision, Reply, UnavailableError, decode, encode, fallback
from ._transport import AsyncPool, Endpoint, Pool

# An address that failed is tried last for this long.
AVOID_SECONDS = 5
# Each kind of warning is logged at most once in this time.
WARNING_INTERVAL_SECONDS = 10
# Spreads the retries of callers that wait for the same token.
JITTER_SECONDS = 0.02


class Post(NamedTuple):
    endpoint: Endpoint
    path: str
    body: bytes
    timeout: float


T = TypeVar("T")
Steps = Generator[Post | float, Any, T]
"""Yields requests to send, and seconds to sleep."""


class BaseClient:
    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        domain: str,
        on_unavailable: Literal["allow", "deny"],
        timeout: float = 1.0,
        api_key: str | None = None,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Connects on first use.

        `addresses` are in order of preference. `on_unavailable` decides a check that none of them answers within
        `timeout` seconds.
        """
        if not addresses:
            raise ValueError("addresses: name at least one, such as http://127.0.0.1:7600")
        if not domain:
            raise ValueError("domain: name the domain of your rules")
        if on_unavailable not in ("allow", "deny"):
            raise ValueError('on_unavailable: choose "allow" (fail open) or "deny" (fail closed)')
        if not isinstance(timeout, int | float) or not 0 < timeout < math.inf:
            raise ValueError("timeout: use a positive number of seconds")
        if not isinstance(tls, ssl.SSLContext | None):
            raise TypeError('tls: use an SSLContext, such as ssl.create_default_context(cafile="ca.pem")')
        api_key = (api_key or "").strip()
        if not (api_key.isascii() and api_key.isprintable()):
            raise ValueError("api_key: use the one line that `leasehold certs key` prints")
        listed = addresses.split(",") if isinstance(addresses, str) else addresses
        self._endpoints = [Endpoint(address.strip(), tls, api_key) for address in listed]
        self._domain = domain
        self._on_unavailable = on_unavailable
        self._timeout = timeout
        self._warned_at: dict[str, float] = {}

    def _check(self, attributes: Attributes, cost: int, request_id: str | None, max_wait: float) -> Steps[Decision]:
        if not isinstance(max_wait, int | float) or math.isnan(max_wait):
            raise TypeError("max_wait: use a number of seconds, or math.inf")
        wait_until = time.monotonic() + max_wait
        attempt = 0
        while True:
            # The server repeats a denial for the same id.
            attempt_id = f"{request_id}#{attempt}" if request_id and attempt else request_id
            try:
                reply = yield from self._call("check", attributes, cost=cost, request_id=attempt_id)
            except UnavailableError as error:
                self._warn(f"unavailable, so checks {self._on_unavailable}", error)
                decision = fallback(allow=self._on_unavailable == "allow")
            else:
                decision = reply.decision()
                if decision.allowed and cost and reply.body.get("wait_ms"):
                    yield reply.body["wait_ms"] / 1000
            remaining = wait_until - time.monotonic()
            if decision.retry_after is None or decision.retry_after > remaining:
                return decision
            yield min(decision.retry_after + random.uniform(0, JITTER_SECONDS), remaining)
            attempt += 1

    def _record(
        self, operation: str, attributes: Attributes, cost: int, rule: str | None, request_id: str | None
    ) -> Steps[Reply]:
        # The id keeps a failover from applying it twice.
        return self._call(operation, attributes, cost=cost, rule=rule, request_id=request_id or uuid4().hex)

    def _call(self, operation: str, attributes: Attributes, **fields: object) -> Steps[Reply]:
        body = encode(attributes, domain=self._domain, **fields)
        now, remaining = time.monotonic(), self._timeout
        endpoints = sorted(self._endpoints, key=lambda endpoint: max(endpoint.avoid_until, now))
        failures = []
        for endpoint in endpoints:
            # An address that hangs must leave time for the next.
            timeout = remaining if endpoint is endpoints[-1] else remaining / 2
            started = time.monotonic()
            try:
                status, headers, content = yield Post(endpoint, f"/v1/{operation}", body, timeout)
                reply = decode(operation, status, headers, content)
            except OSError as error:
                remaining -= min(timeout, time.monotonic() - started)
                endpoint.avoid_until = time.monotonic() + AVOID_SECONDS
                failures.append(f"{endpoint.address}: {str(error) or 'timed out'}")
                continue
            endpoint.avoid_until = 0
            if failures:
                self._warn("failed over", "; ".join(failures))
            if reply.body.get("unknown_domain"):
                self._warn("nothing is limited", f"the domain {self._domain!r} has no rules")
            return reply
        raise UnavailableError("; ".join(failures))

    def _warn(self, kind: str, detail: object) -> None:
        now = time.monotonic()
        if now - self._warned_at.get(kind, -math.inf) >= WARNING_INTERVAL_SECONDS:
            self._warned_at[kind] = now
            logging.getLogger("leasehold").warning("leasehold: %s: %s", kind, detail)


class Client(BaseClient):
    """A blocking client. Share one between threads."""

    def check(
        self, attributes: Attributes, *, cost: int = 1, request_id: str | None = None, max_wait: float = 0
    ) -> Decision:
        """Charges a request, retrying a denial for up to `max_wait` seconds. Always waits for a shaper's turn."""
        return self._run(self._check(attributes, cost, request_id, max_wait))

    def peek(self, attributes: Attributes) -> Decision:
        """Tests whether one more request would pass. Charges nothing."""
        return self.check(attributes, cost=0)

    def report(
        self, attributes: Attributes, *, cost: int = 1, rule: str | None = None, request_id: str | None = None
    ) -> None:
        """Records usage, even beyond the limit."""
        self._run(self._record("report", attributes, cost, rule, request_id))

    def refund(
        self, attributes: Attributes, *, cost: int = 1, rule: str | None = None, request_id: str | None = None
    ) -> None:
        """Returns tokens to every matching rule, or only to `rule`."""
        self._run(self._record("refund", attributes, cost, rule, request_id))

    def reset(self, attributes: Attributes, *, rule: str | None = None) -> None:
        """Resets the counter of every matching rule, or only that of `rule`."""
        self._run(self._call("reset", attributes, rule=rule))

    def close(self) -> None:
        """Closes the idle connections."""
        for pool in self._pools.values():
            pool.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @cached_property
    def _pools(self) -> dict[Endpoint, Pool]:
        return {endpoint: Pool(endpoint) for endpoint in self._endpoints}

    def _run(self, steps: Steps[T]) -> T:
        result: object = None
        while True:
            try:
                step = steps.throw(result) if isinstance(result, OSError) else steps.send(result)
            except StopIteration as done:
                return cast(T, done.value)
            if isinstance(step, Post):
                try:
                    result = self._pools[step.endpoint].post(step.path, step.body, step.timeout)
                except OSError as error:
                    result = error
            else:
                result = None
                time.sleep(step)


class AsyncClient(BaseClient):
    """An asyncio client. Share one between tasks."""

    async def check(
        self, attributes: Attributes, *, cost: int = 1, request_id: str | None = None, max_wait: float = 0
    ) -> Decision:
        """Charges a request, retrying a denial for up to `max_wait` seconds. Always waits for a shaper's turn."""
        return await self._run(self._check(attributes, cost, request_id, max_wait))

    async def peek(self, attributes: Attributes) -> Decision:
        """Tests whether one more request would pass. Charges nothing."""
        return await self.check(attributes, cost=0)

    async def report(
        self, attributes: Attributes, *, cost: int = 1, rule: str | None = None, request_id: str | None = None
    ) -> None:
        """Records usage, even beyond the limit."""
        await self._run(self._record("report", attributes, cost, rule, request_id))

    async def refund(
        self, attributes: Attributes, *, cost: int = 1, rule: str | None = None, request_id: str | None = None
    ) -> None:
        """Returns tokens to every matching rule, or only to `rule`."""
        await self._run(self._record("refund", attributes, cost, rule, request_id))

    async def reset(self, attributes: Attributes, *, rule: str | None = None) -> None:
        """Resets the counter of every matching rule, or only that of `rule`."""
        await self._run(self._call("reset", attributes, rule=rule))

    async def aclose(self) -> None:
        """Closes the idle connections."""
        for pool in self._pools.values():
            await pool.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    @cached_property
    def _pools(self) -> dict[Endpoint, AsyncPool]:
        return {endpoint: AsyncPool(endpoint) for endpoint in self._endpoints}

    async def _run(self, steps: Steps[T]) -> T:
        result: object = None
        while True:
            try:
                step = steps.throw(result) if isinstance(result, OSError) else steps.send(result)
            except StopIteration as done:
                return cast(T, done.value)
            if isinstance(step, Post):
                try:
                    result = await self._pools[step.endpoint].post(step.path, step.body, step.timeout)
                except OSError as error:
                    result = error
            else:
                result = None
                await asyncio.sleep(step)
