"""Finds the end of a WSGI response, which comes after the application has returned."""

from collections.abc import Callable, Iterable, Iterator

from ._client import Client
from ._middleware import Admission, Gate, R


def run_and_settle(
    app: Callable[[], Iterable[bytes]], client: Client, gate: Gate[R], admissions: list[Admission]
) -> Iterable[bytes]:
    """Settles the admissions, to which `app` may add, when its response ends or fails."""

    def finish(error: BaseException | None) -> None:
        for admission in admissions:
            if isinstance(error, Exception):
                client._run(gate.respond(admission, 500))
            client._run(gate.finish(admission))

    try:
        body = app()
    except BaseException as error:
        finish(error)
        raise
    # A wrapper keeps the server from using sendfile.
    return _Body(body, finish) if any(admission.hold for admission in admissions) else body


class _Body:
    """Not a generator, whose `finally` does not run if it is closed before its first item."""

    def __init__(self, body: Iterable[bytes], finish: Callable[[BaseException | None], None]) -> None:
        self._body = body
        self._finish = finish

    def __iter__(self) -> Iterator[bytes]:
        try:
            # `yield from` would close the body a second time.
            for chunk in self._body:  # noqa: UP028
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
