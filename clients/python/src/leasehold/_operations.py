"""Failover, deadlines and waiting. Each operation is written once, as a generator of I/O steps that both clients run."""

import json
import logging
import math
import os
import random
import ssl
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Literal, NamedTuple, TypeVar
from uuid import uuid4

from . import _probe
from ._backlog import Backlog
from ._messages import (
    NOT_READY_HEADER,
    Attributes,
    Decision,
    DeniedError,
    LeaseholdError,
    Limits,
    Override,
    RejectedError,
    Reply,
    UnavailableError,
    Usage,
    decode,
    encode,
    fallback,
    lacks_only_slots,
)
from ._request_ids import AdmittedIds, attempt_id, jitter_of, needs_new_id
from ._transport import Endpoint

# A socket takes its timeout as 32 bits of milliseconds.
TIMEOUT_SECONDS_MAX = 2_147_483
# Each kind of warning is logged at most once in this time.
WARNING_INTERVAL_SECONDS = 10
# Spreads the retries of callers that wait for the same token.
JITTER_SECONDS = 0.02
# The pause between attempts to get a slot doubles within these bounds. Jitter shortens it by up to half.
SLOT_BACKOFF_SECONDS_MIN = 0.025
SLOT_BACKOFF_SECONDS_MAX = 0.25
# A reservation outlives one failed renewal.
RENEWALS_PER_TTL = 3
# How often closing looks whether everything is settled.
CLOSE_POLL_SECONDS = 0.005


class Post(NamedTuple):
    endpoint: Endpoint
    path: str
    body: bytes
    timeout: float
    cancel_if_abandoned: bool


class Turn(NamedTuple):
    """The wait for a shaper's turn, during which the decision's reservation must not expire."""

    decision: Decision
    seconds: float
    cancel_if_abandoned: bool


T = TypeVar("T")
Steps = Generator[Post | Turn | Awaitable[object] | float, Any, T]
"""Yields requests to send, turns and async options to wait for, and seconds to sleep."""


class Hold:
    """A reservation whose slots are renewed while a block runs. It is settled when that ends."""

    __slots__ = ("_lost_at", "_open", "_pid", "_renewed_at", "_stop_renewing", "cost", "costs", "decision")

    def __init__(self, decision: Decision) -> None:
        self.decision = decision
        self.cost: int | None = None
        """Set it to the true cost. Otherwise the estimate stands."""
        self.costs: dict[str, int] = {}
        """The true cost for single rules."""
        self._lost_at = math.inf
        self._open = decision.reservation is not None
        self._pid = os.getpid()
        self._renewed_at = time.monotonic()
        self._stop_renewing: Callable[[], object] = lambda: None

    @property
    def lost(self) -> bool:
        """The reservation expired, so another caller may have its slot."""
        return time.monotonic() >= self._lost_at

    def _lose_at(self, moment: float) -> None:
        is_enforced = any(rule.algorithm == "concurrency" and not rule.shadow for rule in self.decision.matched)
        # What a failure mode allowed may never have had a slot.
        if self._open and is_enforced and not self.lost and not self.decision.degraded:
            self._lost_at = moment


class BaseClient(ABC):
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
        if not isinstance(timeout, int | float) or not 0 < timeout <= TIMEOUT_SECONDS_MAX:
            raise ValueError(f"timeout: use a positive number of seconds, at most {TIMEOUT_SECONDS_MAX}")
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
        self._backlog = Backlog(self)
        # The holds, calls and tasks that closing waits for, each with the id of its process.
        self._unsettled: dict[object, int] = {}
        self._admitted_ids = AdmittedIds()

    def _decide(
        self,
        operation: str,
        attributes: Attributes,
        cost: int | None,
        request_id: str | None,
        max_wait: float,
        *,
        generated_id: str | None = None,
        **fields: object,
    ) -> Steps[Decision]:
        if not isinstance(max_wait, int | float) or math.isnan(max_wait):
            raise TypeError("max_wait: use a number of seconds, or math.inf")
        wait_until = time.monotonic() + max_wait
        # Under the caller's id, its retry may hold the same reservation.
        may_cancel = operation == "reserve" and not request_id
        attempt, backoff = 0, SLOT_BACKOFF_SECONDS_MIN
        unresolved: Decision | None = None
        while True:
            sent_id = attempt_id(request_id or generated_id, attempt)
            call = {"domain": self._domain, "attributes": attributes, "cost": cost, "request_id": sent_id, **fields}
            decision = yield from self._decide_once(operation, call, cancel_if_abandoned=may_cancel)
            if unresolved is not None and decision.degraded and not decision.reservation:
                decision = replace(decision, reservation=unresolved.reservation, expires_in=unresolved.expires_in)
            id_is_spent = needs_new_id(decision)
            if may_cancel and not decision.allowed and decision.reservation:
                # What a failure mode refused may still have been charged.
                self._backlog.add(decision.reservation, 0)
                decision, id_is_spent = replace(decision, reservation=None, expires_in=None), True
            remaining = wait_until - time.monotonic()
            if remaining > 0 and lacks_only_slots(decision):
                pause = backoff * (1 - jitter_of(sent_id) / 2)
                backoff = min(2 * backoff, SLOT_BACKOFF_SECONDS_MAX)
            elif decision.retry_after is not None and decision.retry_after <= remaining:
                pause = decision.retry_after + random.uniform(0, JITTER_SECONDS)
            else:
                break
            yield min(pause, remaining)
            attempt, unresolved = (attempt + 1, None) if id_is_spent else (attempt, decision)
        if request_id:
            decision = replace(decision, request_id=sent_id)
            self._admitted_ids.record(request_id, decision)
        return decision

    def _decide_once(self, operation: str, call: Mapping[str, object], *, cancel_if_abandoned: bool) -> Steps[Decision]:
        try:
            reply = yield from self._send_body(operation, encode(call), cancel_if_abandoned=cancel_if_abandoned)
        except UnavailableError as error:
            self._warn(f"unavailable, so checks {self._on_unavailable}", error)
            return fallback(allow=self._on_unavailable == "allow")
        decision = reply.decision()
        if decision.allowed and call["cost"] != 0 and reply.body.get("wait_ms"):
            yield Turn(decision, reply.body["wait_ms"] / 1000, cancel_if_abandoned)
        return decision

    def _reserve(
        self, attributes: Attributes, cost: int, limits: Limits | None, request_id: str | None, max_wait: float
    ) -> Steps[Decision]:
        # The id keeps a failover from reserving twice.
        return self._decide("reserve", attributes, cost, request_id, max_wait, generated_id=uuid4().hex, limits=limits)

    def _settle(
        self, reservation: str | None, cost: int | None = None, costs: Mapping[str, int] | None = None
    ) -> Steps[bool]:
        if not reservation:
            return False
        reply = yield from self._send("settle", reservation=reservation, cost=cost, costs=costs or None)
        return bool(reply.body["settled"])

    def _renew(self, reservation: str | None, timeout: float | None = None) -> Steps[bool]:
        if not reservation:
            return False
        reply = yield from self._send_body("renew", encode({"reservation": reservation}), timeout=timeout)
        return bool(reply.body["renewed"])

    def _hold(
        self, attributes: Attributes, cost: int, limits: Limits | None, request_id: str | None, max_wait: float
    ) -> Steps[Hold]:
        with self._delaying_close():
            decision = yield from self._reserve(attributes, cost, limits, request_id, max_wait)
            if not decision:
                raise DeniedError(decision)
            return self._keep(decision)

    @contextmanager
    def _delaying_close(self) -> Iterator[None]:
        """Covers a reservation from its call until `_keep`."""
        call = object()
        self._unsettled[call] = os.getpid()
        try:
            yield
        finally:
            del self._unsettled[call]

    def _keep(self, decision: Decision) -> Hold:
        """Renews the decision's slots, if it has any, until `_release` or `_forget`."""
        hold = Hold(decision)
        if decision.reservation:
            self._unsettled[hold] = os.getpid()
        if decision.reservation and decision.expires_in:
            self._expect_renewal(hold)
            hold._stop_renewing = self._start_renewing(hold, decision.expires_in / RENEWALS_PER_TTL)
        return hold

    @abstractmethod
    def _start_renewing(self, hold: Hold, interval: float) -> Callable[[], object]:
        """Runs `_renew_hold` in the background, until the returned function is called."""

    @abstractmethod
    def _run_blocking(self, steps: Steps[None]) -> None:
        """Runs the steps in a thread that has no event loop."""

    def _renew_hold(self, hold: Hold) -> Steps[None]:
        started, ttl = time.monotonic(), hold.decision.expires_in or 0
        # An address that hangs must leave time for the next before the reservation expires.
        timeout = min(self._timeout, max(hold._renewed_at + ttl - started, ttl / RENEWALS_PER_TTL))
        try:
            if (yield from self._renew(hold.decision.reservation, timeout)):
                hold._renewed_at = started
                self._expect_renewal(hold)
            else:
                hold._lose_at(started)
        except LeaseholdError as error:
            self._warn("renewal failed", error)
            if isinstance(error, RejectedError) and error.status == HTTPStatus.BAD_REQUEST:
                hold._lose_at(started)
        self._warn_if_lost(hold)

    def _expect_renewal(self, hold: Hold) -> None:
        if self._on_unavailable == "deny":
            hold._lose_at(hold._renewed_at + (hold.decision.expires_in or 0))

    def _warn_if_lost(self, hold: Hold) -> None:
        if hold.lost:
            self._warn("reservation lost", "its renewal was refused, or failed for the rule's reservation_ttl")

    def _release(self, hold: Hold) -> Steps[None]:
        """Only the first call has an effect. Only an invalid cost is an error, because the work is done."""
        # A forked child leaves the reservation to its parent.
        if not hold._open or hold._pid != os.getpid():
            return
        hold._lose_at(math.inf)
        self._warn_if_lost(hold)
        hold._open = False
        hold._stop_renewing()
        try:
            settled = yield from self._settle_or_retry(hold.decision.reservation, hold.cost, hold.costs)
            if settled is False and (hold.cost is not None or hold.costs) and not hold.decision.degraded:
                self._warn("reservation not open", "the true cost is lost if the work outlasted reservation_ttl")
        except (RejectedError, TypeError):
            # An invalid cost must not keep the slot.
            try:
                yield from self._settle_or_retry(hold.decision.reservation)
            except RejectedError as error:
                self._warn("settling failed", error)
            else:
                raise
        finally:
            self._forget(hold)

    def _forget(self, hold: Hold) -> None:
        """Ends a hold without settling it."""
        hold._stop_renewing()
        self._unsettled.pop(hold, None)

    def _close(self) -> Steps[None]:
        """Also waits for open holds, because a server that shuts down may not have unwound its requests yet."""
        deadline = time.monotonic() + self._timeout
        while (
            os.getpid() in self._unsettled.copy().values()
            or self._backlog.is_advancing()
            or any(map(_probe.is_running, self._endpoints))
        ):
            if time.monotonic() >= deadline:
                break
            yield CLOSE_POLL_SECONDS
        self._backlog.clear()

    def _cancel(self, decision: Decision) -> Steps[None]:
        """Returns a reservation whose caller has gone."""
        try:
            yield from self._settle_or_retry(decision.reservation, 0)
        except LeaseholdError as error:
            self._warn("settling failed", error)

    def _cancel_unanswered(self, body: bytes) -> Steps[None]:
        """Only the response has the id that releases the slot. The server repeats it for the same request id."""
        if "request_id" in json.loads(body):
            with suppress(LeaseholdError):
                reply = yield from self._send_body("reserve", body)
                yield from self._cancel(reply.decision())

    def _settle_or_retry(
        self, reservation: str | None, cost: int | None = None, costs: Mapping[str, int] | None = None
    ) -> Steps[bool | None]:
        """Returns whether the reservation was open, or None if it is left to the retries."""
        if not reservation:
            return False
        try:
            return (yield from self._settle(reservation, cost, costs))
        except UnavailableError as error:
            self._warn("settling failed", error)
            self._backlog.add(reservation, cost, dict(costs or {}))
            return None

    def _record(self, operation: str, attributes: Attributes, request_id: str | None, **fields: object) -> Steps[None]:
        if operation == "refund" and request_id:
            request_id = self._admitted_ids.resolve(request_id)
        # The id keeps a failover from applying it twice.
        request_id = request_id or uuid4().hex
        try:
            reply = yield from self._call(operation, attributes, request_id=request_id, **fields)
            # The caller decides on a retry: this server keeps trying the owner, and another region may not know the id.
            if any(rule.get("source") == "fallback" and not rule.get("shadow") for rule in reply.body["matched"]):
                raise UnavailableError(f"the owner has not recorded the {operation}")
        except UnavailableError as error:
            error.args = (f"{error}; it is safe to retry under the request id {request_id}",)
            error.request_id = request_id
            raise

    def _usage(self, attributes: Attributes, limits: Limits | None) -> Steps[list[Usage]]:
        reply = yield from self._call("usage", attributes, limits=limits)
        return [Usage._decode(entry) for entry in reply.body["usage"]]

    def _set_override(
        self, rule: str, attributes: Attributes, limit: str | int, burst: int | None, ttl: float | None
    ) -> Steps[Reply]:
        if ttl is not None and not (isinstance(ttl, int | float) and 0 < ttl < math.inf):
            raise ValueError("ttl: use a positive number of seconds, or None")
        ttl_ms = None if ttl is None else math.ceil(ttl * 1000)
        return self._call("overrides/set", attributes, rule=rule, limit=limit, burst=burst, ttl_ms=ttl_ms)

    def _list_overrides(self) -> Steps[list[Override]]:
        reply = yield from self._send("overrides/list", domain=self._domain)
        return [Override._decode(entry) for entry in reply.body["overrides"]]

    def _call(self, operation: str, attributes: Attributes, **fields: object) -> Steps[Reply]:
        return self._send(operation, domain=self._domain, attributes=attributes, **fields)

    def _send(self, operation: str, **fields: object) -> Steps[Reply]:
        return self._send_body(operation, encode(fields))

    def _start_probes(self, operation: str, body: bytes) -> None:
        # A single address gets every call anyway, and a reservation's id has no attributes to peek at.
        if len(self._endpoints) > 1 and operation not in ("settle", "renew"):
            for endpoint in self._endpoints:
                _probe.start_if_due(endpoint, body, self._timeout)

    def _send_body(
        self, operation: str, body: bytes, *, timeout: float | None = None, cancel_if_abandoned: bool = False
    ) -> Steps[Reply]:
        endpoints = sorted(self._endpoints, key=lambda one: (one.failed_at, bool(one.not_ready_for)))
        self._start_probes(operation, body)
        remaining = timeout or self._timeout
        failures = []
        for endpoint in endpoints:
            # An address that hangs must leave time for the next.
            timeout = remaining if endpoint is endpoints[-1] else remaining / 2
            started = time.monotonic()
            try:
                status, headers, content = yield Post(endpoint, f"/v1/{operation}", body, timeout, cancel_if_abandoned)
                reply = decode(operation, status, headers, content)
            except OSError as error:
                remaining -= min(timeout, time.monotonic() - started)
                endpoint.mark_failed()
                failures.append(f"{endpoint.address}: {str(error) or 'timed out'}")
                continue
            except RejectedError:
                endpoint.failed_at = 0
                raise
            except GeneratorExit:
                # Callers that all give up before the timeout must still get away from an address that hangs.
                since = endpoint.unanswered_since = endpoint.unanswered_since or started
                if time.monotonic() - since >= timeout:
                    endpoint.mark_failed()
                raise
            endpoint.failed_at, endpoint.unanswered_since = 0, None
            if NOT_READY_HEADER in headers:
                endpoint.mark_not_ready(body)
                self._warn("server not ready", endpoint.address)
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
