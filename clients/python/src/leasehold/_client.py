"""The blocking and the asyncio client, which do the I/O for the steps of _operations."""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping
from contextlib import asynccontextmanager, closing, contextmanager, suppress
from functools import cached_property
from typing import Any, Self, cast

from ._messages import Attributes, Decision, LeaseholdError, Limits, Override, Usage, decode
from ._operations import BaseClient, Hold, Post, Steps, T, Turn
from ._transport import AsyncPool, Endpoint, Pool, Response

# An event loop refers to its tasks only weakly.
_background: set[asyncio.Task[Any]] = set()


class Client(BaseClient):
    """A blocking client. Share one between threads."""

    def check(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> Decision:
        """Charges a request, retrying a denial for up to `max_wait` seconds. Always waits for a shaper's turn."""
        return self._run(self._decide("check", attributes, cost, request_id, max_wait, limits=limits))

    def peek(self, attributes: Attributes, *, limits: Limits | None = None) -> Decision:
        """Tests whether one more request would pass. Charges nothing."""
        return self.check(attributes, cost=0, limits=limits)

    def reserve(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> Decision:
        """Like `check`, but `cost` is an estimate, and concurrency rules give a slot. Settle the `reservation`."""
        return self._run(self._reserve(attributes, cost, limits, request_id, max_wait))

    def settle(
        self, reservation: str | None, *, cost: int | None = None, costs: Mapping[str, int] | None = None
    ) -> bool:
        """Charges the true cost, for all rules or by rule, and releases slots. False if the reservation is not open."""
        return self._run(self._settle(reservation, cost, costs))

    def renew(self, reservation: str | None) -> bool:
        """Restarts the time until the reservation's slots expire. False if one is lost."""
        return self._run(self._renew(reservation))

    @contextmanager
    def hold(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> Iterator[Hold]:
        """Reserves, renews slots while the block runs, and settles however it ends. A denial raises DeniedError."""
        hold = self._run(self._hold(attributes, cost, limits, request_id, max_wait))
        try:
            yield hold
        finally:
            self._run(self._release(hold))

    def report(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        rule: str | None = None,
        request_id: str | None = None,
    ) -> None:
        """Records usage, even beyond the limit."""
        self._run(self._record("report", attributes, request_id, cost=cost, limits=limits, rule=rule))

    def refund(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        rule: str | None = None,
        request_id: str | None = None,
    ) -> None:
        """Returns tokens to every matching rule, or only to `rule`."""
        self._run(self._record("refund", attributes, request_id, cost=cost, limits=limits, rule=rule))

    def usage(self, attributes: Attributes, *, limits: Limits | None = None) -> list[Usage]:
        """Lists every rule that counts by these attributes."""
        return self._run(self._usage(attributes, limits))

    def set_override(
        self, rule: str, attributes: Attributes, limit: str | int, *, burst: int | None = None, ttl: float | None = None
    ) -> None:
        """Stores a rate, "unlimited", "blocked" or a number of slots, for `ttl` seconds. Needs an admin listener."""
        self._run(self._set_override(rule, attributes, limit, burst, ttl))

    def list_overrides(self) -> list[Override]:
        """Lists the domain's stored overrides. Needs an admin listener."""
        return self._run(self._list_overrides())

    def remove_override(self, rule: str, attributes: Attributes) -> None:
        """Raises RejectedError with status 404 if there is none. Needs an admin listener."""
        self._run(self._call("overrides/remove", attributes, rule=rule))

    def reset(self, attributes: Attributes, *, rule: str | None = None) -> None:
        """Resets the counter of every matching rule, or only that of `rule`."""
        self._run(self._call("reset", attributes, rule=rule))

    def close(self) -> None:
        """Waits up to `timeout` for holds to be settled, then stops retrying and closes the idle connections."""
        self._run(self._close())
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
        # An interrupt or a cancellation must also run the steps' clean-up.
        with closing(steps):
            while True:
                try:
                    step = steps.throw(result) if isinstance(result, OSError) else steps.send(result)
                except StopIteration as done:
                    return cast(T, done.value)
                if isinstance(step, Post):
                    try:
                        result = self._post(step)
                    except OSError as error:
                        result = error
                elif isinstance(step, Turn):
                    result = None
                    self._wait(step)
                elif isinstance(step, Awaitable):
                    raise TypeError("limits: use a function of the request, without async")
                else:
                    result = None
                    time.sleep(step)

    def _post(self, step: Post) -> Response:
        pool = self._pools[step.endpoint]
        try:
            return pool.post(step.path, step.body, step.timeout)
        except OSError:
            raise
        except BaseException:
            if step.cancel_if_abandoned:
                self._run(self._cancel_unanswered(step.body))
            raise

    def _wait(self, turn: Turn) -> None:
        hold = self._keep(turn.decision)
        try:
            time.sleep(turn.seconds)
        except BaseException:
            if turn.cancel_if_abandoned:
                self._run(self._cancel(turn.decision))
            raise
        finally:
            self._forget(hold)

    def _start_renewing(self, hold: Hold, interval: float) -> Callable[[], object]:
        stopped = threading.Event()

        def renew() -> None:
            while not stopped.wait(interval):
                self._run(self._renew_hold(hold))

        threading.Thread(target=renew, name="leasehold-renewal", daemon=True).start()
        return stopped.set

    def _run_blocking(self, steps: Steps[None]) -> None:
        self._run(steps)


class AsyncClient(BaseClient):
    """An asyncio client. Share one between tasks."""

    async def check(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> Decision:
        """Charges a request, retrying a denial for up to `max_wait` seconds. Always waits for a shaper's turn."""
        return await self._run(self._decide("check", attributes, cost, request_id, max_wait, limits=limits))

    async def peek(self, attributes: Attributes, *, limits: Limits | None = None) -> Decision:
        """Tests whether one more request would pass. Charges nothing."""
        return await self.check(attributes, cost=0, limits=limits)

    async def reserve(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> Decision:
        """Like `check`, but `cost` is an estimate, and concurrency rules give a slot. Settle the `reservation`."""
        return await self._run(self._reserve(attributes, cost, limits, request_id, max_wait))

    async def settle(
        self, reservation: str | None, *, cost: int | None = None, costs: Mapping[str, int] | None = None
    ) -> bool:
        """Charges the true cost, for all rules or by rule, and releases slots. False if the reservation is not open."""
        return await self._run_shielded(self._settle(reservation, cost, costs))

    async def renew(self, reservation: str | None) -> bool:
        """Restarts the time until the reservation's slots expire. False if one is lost."""
        return await self._run(self._renew(reservation))

    @asynccontextmanager
    async def hold(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        request_id: str | None = None,
        max_wait: float = 0,
    ) -> AsyncIterator[Hold]:
        """Reserves, renews slots while the block runs, and settles however it ends. A denial raises DeniedError."""
        hold = await self._run(self._hold(attributes, cost, limits, request_id, max_wait))
        try:
            yield hold
        finally:
            await self._run_shielded(self._release(hold))

    async def report(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        rule: str | None = None,
        request_id: str | None = None,
    ) -> None:
        """Records usage, even beyond the limit."""
        await self._run_shielded(self._record("report", attributes, request_id, cost=cost, limits=limits, rule=rule))

    async def refund(
        self,
        attributes: Attributes,
        *,
        cost: int = 1,
        limits: Limits | None = None,
        rule: str | None = None,
        request_id: str | None = None,
    ) -> None:
        """Returns tokens to every matching rule, or only to `rule`."""
        await self._run_shielded(self._record("refund", attributes, request_id, cost=cost, limits=limits, rule=rule))

    async def usage(self, attributes: Attributes, *, limits: Limits | None = None) -> list[Usage]:
        """Lists every rule that counts by these attributes."""
        return await self._run(self._usage(attributes, limits))

    async def set_override(
        self, rule: str, attributes: Attributes, limit: str | int, *, burst: int | None = None, ttl: float | None = None
    ) -> None:
        """Stores a rate, "unlimited", "blocked" or a number of slots, for `ttl` seconds. Needs an admin listener."""
        await self._run(self._set_override(rule, attributes, limit, burst, ttl))

    async def list_overrides(self) -> list[Override]:
        """Lists the domain's stored overrides. Needs an admin listener."""
        return await self._run(self._list_overrides())

    async def remove_override(self, rule: str, attributes: Attributes) -> None:
        """Raises RejectedError with status 404 if there is none. Needs an admin listener."""
        await self._run(self._call("overrides/remove", attributes, rule=rule))

    async def reset(self, attributes: Attributes, *, rule: str | None = None) -> None:
        """Resets the counter of every matching rule, or only that of `rule`."""
        await self._run(self._call("reset", attributes, rule=rule))

    async def aclose(self) -> None:
        """Waits up to `timeout` for holds to be settled, then starts no retry and closes this loop's connections."""
        await self._run(self._close())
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
        with closing(steps):
            while True:
                try:
                    step = steps.throw(result) if isinstance(result, OSError) else steps.send(result)
                except StopIteration as done:
                    return cast(T, done.value)
                if isinstance(step, Post):
                    try:
                        result = await self._post(step)
                    except OSError as error:
                        result = error
                elif isinstance(step, Awaitable):
                    result = await step
                else:
                    result = None
                    await (self._wait(step) if isinstance(step, Turn) else asyncio.sleep(step))

    async def _run_shielded(self, steps: Steps[T]) -> T:
        """Completes the steps even if the caller is cancelled, as by the end user's disconnect."""
        task = self._finish_before_close(self._run(steps))
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            task.add_done_callback(self._warn_if_failed)
            raise
        return task.result()

    def _warn_if_failed(self, task: asyncio.Task[Any]) -> None:
        if not task.cancelled() and (error := task.exception()):
            self._warn("cancelled call failed", error)

    def _finish_before_close(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = _spawn(work)
        self._unsettled[task] = os.getpid()
        task.add_done_callback(self._unsettled.pop)
        return task

    async def _post(self, step: Post) -> Response:
        posting = self._pools[step.endpoint].post(step.path, step.body, step.timeout)
        if not step.cancel_if_abandoned:
            return await posting
        # Only the response has the id that releases the slot, so it is read even if the caller is cancelled.
        task = self._finish_before_close(posting)
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            self._finish_before_close(self._abandon(step, task))
            raise

    async def _abandon(self, step: Post, reserving: asyncio.Task[Response]) -> None:
        with suppress(LeaseholdError):
            try:
                steps = self._cancel(decode("reserve", *await reserving).decision())
            except OSError:
                step.endpoint.mark_failed()
                steps = self._cancel_unanswered(step.body)
            await self._run(steps)

    async def _wait(self, turn: Turn) -> None:
        hold = self._keep(turn.decision)
        try:
            await asyncio.sleep(turn.seconds)
        except asyncio.CancelledError:
            if turn.cancel_if_abandoned:
                await self._run_shielded(self._cancel(turn.decision))
            raise
        finally:
            self._forget(hold)

    def _start_renewing(self, hold: Hold, interval: float) -> Callable[[], object]:
        async def renew() -> None:
            while True:
                await asyncio.sleep(interval)
                await self._run(self._renew_hold(hold))

        return _spawn(renew()).cancel

    def _run_blocking(self, steps: Steps[None]) -> None:
        asyncio.run(self._run(steps))


def _spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    task = asyncio.create_task(work)
    _background.add(task)
    task.add_done_callback(_background.discard)
    return task
