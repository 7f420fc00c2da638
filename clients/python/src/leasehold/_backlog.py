"""Retries settlements in the background, one at a time, so that a recovering server gets no burst."""

import os
import random
import threading
from collections import deque
from time import monotonic
from typing import TYPE_CHECKING, NamedTuple

from ._messages import LeaseholdError, UnavailableError

if TYPE_CHECKING:
    from ._operations import BaseClient, Steps

# Outlasts a failover. After it, the estimate stays charged and the slot expires.
RETRY_SECONDS = 30
# Bounds memory in an outage. Further settlements are dropped.
PENDING_MAX = 10_000
BACKOFF_SECONDS_MIN = 0.1
BACKOFF_SECONDS_MAX = 2

# One for all clients, so that a fork can wait for it.
_lock = threading.RLock()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_lock.release)


class Settlement(NamedTuple):
    reservation: str
    cost: int | None
    costs: dict[str, int] | None
    until: float


class Backlog:
    def __init__(self, client: "BaseClient") -> None:
        self._client = client
        # A worker ends once this is no longer its own queue.
        self._pending: deque[Settlement] = deque()
        # It does not survive a fork. A task would not even survive the event loop that started it.
        self._worker: threading.Thread | None = None
        self._backoff = 0.0

    def add(self, reservation: str, cost: int | None = None, costs: dict[str, int] | None = None) -> None:
        with _lock:
            if len(self._pending) < PENDING_MAX:
                self._pending.append(Settlement(reservation, cost, costs, monotonic() + RETRY_SECONDS))
            else:
                self._client._warn("settlement dropped", "too many are pending")
            if not (self._worker and self._worker.is_alive()):
                self._backoff = 0
                run, steps = self._client._run_blocking, self._drain(self._pending)
                self._worker = threading.Thread(target=run, args=[steps], name="leasehold-settling", daemon=True)
                self._worker.start()

    def is_advancing(self) -> bool:
        """Settlements are pending, and the last attempt met no outage."""
        with _lock:
            return bool(self._worker and self._worker.is_alive() and not self._backoff)

    def clear(self) -> None:
        with _lock:
            self._pending, self._worker = deque(), None

    def _drain(self, pending: deque[Settlement]) -> "Steps[None]":
        while settlement := self._next(pending):
            try:
                yield from self._client._settle(settlement.reservation, settlement.cost, settlement.costs)
                self._backoff = 0
            except LeaseholdError as error:
                self._client._warn("settling failed", error)
                if isinstance(error, UnavailableError):
                    # To the back, because only its shard may be down.
                    pending.append(settlement)
                    self._backoff = min(self._backoff * 2 or BACKOFF_SECONDS_MIN, BACKOFF_SECONDS_MAX)
                elif settlement.cost is not None or settlement.costs:
                    # An invalid cost must not keep the slot.
                    pending.append(settlement._replace(cost=None, costs=None))
            yield random.uniform(self._backoff / 2, self._backoff)

    def _next(self, pending: deque[Settlement]) -> Settlement | None:
        with _lock:
            if pending is not self._pending:
                return None
            while pending:
                if (settlement := pending.popleft()).until > monotonic():
                    return settlement
                self._client._warn("settlement dropped", "no server accepted it in time")
            self.clear()
            return None
