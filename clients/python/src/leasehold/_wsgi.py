"""Finds the end of a WSGI response, which comes after the application has returned."""

import math
from collections.abc import Callable, Iterable, Iterator
from typing import Any
from wsgiref.types import StartResponse

from ._client import Client
from ._middleware import Admission, Gate, R, body_length


def run_and_settle(
    app: Callable[[StartResponse], Iterable[bytes]],
    start_response: StartResponse,
    client: Client,
    gate: Gate[R],
    admissions: list[Admission],
) -> Iterable[bytes]:
    """Settles the admissions, to which `app` may add, when its response ends or fails."""
    unsent = math.inf

    def start(status: str, headers: list[tuple[str, str]], exc_info: Any = None) -> Callable[[bytes], object]:
        nonlocal unsent
        unsent = body_length(int(status[:3]), headers)
        return start_response(status, headers, exc_info)

    def sending(chunk: bytes) -> None:
        nonlocal unsent
        unsent -= len(chunk)
        if unsent <= 0:
            finish(None)

    def finish(error: BaseException | None) -> None:
        settle(client, gate, admissions, error)

    try:
        body = app(start)
    except BaseException as error:
        finish(error)
        raise
    # A wrapper keeps the server from using sendfile.
    return _Body(body, sending, finish) if any(admission.hold for admission in admissions) else body


def settle(client: Client, gate: Gate[R], admissions: Iterable[Admission], error: BaseException | None) -> None:
    for admission in admissions:
        if isinstance(error, Exception):
            client._run(gate.respond(admission, 500))
        client._run(gate.finish(admission))


class _Body:
    """Not a generator, whose `finally` does not run if it is closed before its first item."""

    def __init__(
        self, body: Iterable[bytes], sending: Callable[[bytes], None], finish: Callable[[BaseException | None], None]
    ) -> None:
        self._body = body
        self._sending = sending
        self._finish = finish

    def __iter__(self) -> Iterator[bytes]:
        try:
            for chunk in self._body:
                self._sending(chunk)
                yield chunk
        except BaseException as error:
            self._finish(error)
            raise
        self._finish(None)

    def close(self) -> None:
        try:
            if hasattr(self._body, "close"):
                self._body.close()
        finally:
            self._finish(None)
