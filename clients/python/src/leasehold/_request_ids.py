"""The request ids of a call that waits. The server repeats a denial for the same id, so the next attempt needs another.

Every package derives the same ids, so that a retry from any process finds the attempt that was admitted.
"""

import random
from collections import OrderedDict
from hashlib import sha256

from ._messages import Decision, unescaped

# The server's bound.
ID_BYTES_MAX = 128
# Bounds memory. The refund of an older check is sent under the caller's id.
ADMITTED_MAX = 10_000


def attempt_id(first_id: str | None, attempt: int) -> str | None:
    if not first_id or not attempt:
        return first_id
    encoded, suffix = unescaped(first_id).encode(errors="replace"), f"#{attempt}"
    return (first_id if len(encoded) + len(suffix) <= ID_BYTES_MAX else sha256(encoded).hexdigest()) + suffix


def jitter_of(sent_id: str | None) -> float:
    """From 0 to 1. It follows from the id, so that a retry of the whole call gets as far within the same wait."""
    return sha256(unescaped(sent_id).encode(errors="replace")).digest()[0] / 256 if sent_id else random.random()


def needs_new_id(refusal: Decision) -> bool:
    """False if only a failure mode refused. That attempt may have been charged, and its id finds the charge."""
    return not refusal.degraded or any(
        not rule.allowed and not rule.shadow and rule.source not in (None, "fallback") for rule in refusal.matched
    )


class AdmittedIds:
    """The ids under which calls were admitted after waiting. A refund under the denied first id credits nothing."""

    def __init__(self) -> None:
        # Each step is atomic, and a lock would not survive a fork.
        self._by_caller_id: OrderedDict[str, str] = OrderedDict()

    def record(self, caller_id: str, decision: Decision) -> None:
        if not decision.allowed or not decision.request_id or decision.request_id == caller_id:
            self._by_caller_id.pop(caller_id, None)
            return
        self._by_caller_id[caller_id] = decision.request_id
        if len(self._by_caller_id) > ADMITTED_MAX:
            self._by_caller_id.popitem(last=False)

    def resolve(self, caller_id: str) -> str:
        return self._by_caller_id.get(caller_id, caller_id)
