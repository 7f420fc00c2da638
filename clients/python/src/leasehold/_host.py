"""The IP addresses of a host. Each new connection looks them up, and the last result covers for a failing resolver."""

import asyncio
import socket
import threading
from concurrent.futures import Future
from contextlib import suppress
from ipaddress import ip_address
from time import monotonic
from typing import Any

# A lookup gets this long, or a quarter of the timeout, before the last result is used. It still updates that result.
LOOKUP_SECONDS_MAX = 0.25
# An IP address that connected in place of the first is tried first for this long. Then DNS spreads the load again.
PREFER_SECONDS = 60

Target = tuple[str, int]


class Host:
    def __init__(self, name: str, port: int) -> None:
        self.name, self._port = name, port
        self._known: list[Target] = []
        self._preferred: Target | None = None
        self._preferred_until = 0.0
        self._lookup: tuple[threading.Thread, Future[None]] | None = None
        with suppress(ValueError):
            ip_address(name)
            self._known = [(name, port)]
        self._is_literal = bool(self._known)

    def resolve(self) -> list[Target]:
        if not self._is_literal:
            self._look_up()
        return self._in_order()

    async def resolve_async(self, timeout: float) -> list[Target]:
        if not self._is_literal:
            with suppress(TimeoutError):
                async with asyncio.timeout(min(LOOKUP_SECONDS_MAX, timeout / 4) if self._known else None):
                    await asyncio.wrap_future(self._look_up_in_thread())
        return self._in_order()

    def prefer(self, target: Target) -> None:
        self._preferred, self._preferred_until = target, monotonic() + PREFER_SECONDS

    def _in_order(self) -> list[Target]:
        first = self._preferred if monotonic() < self._preferred_until else None
        return sorted(self._known, key=lambda target: target != first)

    def _look_up_in_thread(self) -> Future[None]:
        """Avoids the loop's executor, which the application may have filled. Connections share a running lookup."""
        if self._lookup and self._lookup[0].is_alive():
            return self._lookup[1]
        done: Future[None] = Future()
        # One caller's cancellation must not reach the others.
        done.set_running_or_notify_cancel()

        def run() -> None:
            try:
                self._look_up()
            except (OSError, UnicodeError) as error:
                done.set_exception(error)
            else:
                done.set_result(None)

        thread = threading.Thread(target=run, name="leasehold-lookup", daemon=True)
        thread.start()
        self._lookup = thread, done
        return done

    def _look_up(self) -> None:
        try:
            found = socket.getaddrinfo(self.name, self._port, type=socket.SOCK_STREAM)
            self._known = [_target(address) for *_, address in found]
        except OSError:
            if not self._known:
                raise


def _target(address: tuple[Any, ...]) -> Target:
    ip, port, *ipv6 = address
    return f"{ip}%{ipv6[1]}" if ipv6 and ipv6[1] else ip, port
