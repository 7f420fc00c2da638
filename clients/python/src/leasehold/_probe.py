"""Finds out, without charging anything, whether an address that failed or was not ready can take calls again."""

import json
import threading
from contextlib import closing, suppress
from time import monotonic

from ._messages import NOT_READY_HEADER, RejectedError, decode
from ._transport import Endpoint, Pool


def start_if_due(endpoint: Endpoint, body: bytes, timeout: float) -> None:
    """Uses a thread in the asyncio client too, because an event loop may end with the call that started the probe."""
    if endpoint.is_working or monotonic() < endpoint.probe_at or is_running(endpoint):
        return
    endpoint.postpone_probe()
    arguments = endpoint, endpoint.not_ready_for or body, timeout
    thread = threading.Thread(target=_probe, args=arguments, name="leasehold-probe", daemon=True)
    # The process may be exiting or out of threads, which must not fail the call.
    with suppress(RuntimeError):
        thread.start()
        endpoint.probe = thread


def is_running(endpoint: Endpoint) -> bool:
    return bool(endpoint.probe and endpoint.probe.is_alive())


def _probe(endpoint: Endpoint, body: bytes, timeout: float) -> None:
    with suppress(OSError), closing(Pool(endpoint)) as pool:
        # Not /readyz: a disconnected sidecar passes that, and a drained node fails it although it decides.
        peek = {name: value for name, value in json.loads(body).items() if name in ("domain", "attributes", "limits")}
        response = pool.post("/v1/peek", json.dumps(peek, ensure_ascii=False).encode(), timeout)
        # A rejection is an answer too.
        with suppress(RejectedError):
            decode("peek", *response)
        endpoint.failed_at, endpoint.unanswered_since = 0, None
        endpoint.not_ready_for = body if NOT_READY_HEADER in response[1] else None
