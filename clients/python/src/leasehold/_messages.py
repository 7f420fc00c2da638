"""Requests, decisions and errors of the HTTP API."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal, NamedTuple, Self
from uuid import UUID

Attributes = Mapping[str, str | int | bool | bytes | UUID | list[str] | None]
"""What rules match and count by. An attribute that is None or [] is absent, and a list gives it several values."""

Limits = Mapping[str, str | int | Mapping[str, str | int] | None]
"""By the name of a rule with `caller_limit`: "10/s", {"limit": "10/s", "burst": 50}, slots, or None for its default."""

# The server's bound. It may close the connection on a larger body, which would look like an outage.
BODY_BYTES_MAX = 64 * 1024
FORWARDED_HEADERS = ("ratelimit", "x-ratelimit-", "retry-after", "x-leasehold-degraded")
NOT_READY_HEADER = "leasehold-not-ready"


class LeaseholdError(Exception):
    """A call to Leasehold failed."""


class RejectedError(LeaseholdError):
    """The call is malformed or not authorised. Retrying does not help, and it never fails open."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(status, detail)
        self.status = status
        self.detail = detail

    def __str__(self) -> str:
        return f"call rejected ({self.status}): {self.detail}"


class UnavailableError(LeaseholdError):
    """No address answered, or the owner did not confirm a report or refund. The call may still have been applied."""

    request_id: str | None = None
    """The id under which to retry a report or refund."""


class DeniedError(LeaseholdError):
    """`hold` did not run its block. `decision` says why, and when to retry."""

    def __init__(self, decision: "Decision") -> None:
        super().__init__(decision)
        self.decision = decision

    def __str__(self) -> str:
        return f"reservation denied ({self.decision.status})"


@dataclass(frozen=True, kw_only=True)
class MatchedRule:
    """One rule's part in a decision. Optional fields are None if no counter decided."""

    rule: str
    algorithm: str | None
    allowed: bool
    remaining: int | None
    reset_after: float | None
    """Seconds until the counter equals a fresh one."""
    source: str | None
    shadow: bool = False


@dataclass(frozen=True, kw_only=True)
class Decision:
    """The answer to a check or a reservation. It is true if the request is allowed."""

    verdict: Literal["allowed", "over_limit", "unavailable"]
    degraded: bool = False
    """A failure mode decided, here or on the server."""
    retry_after: float | None = None
    """Seconds. None if the request is allowed, or can never be."""
    matched: tuple[MatchedRule, ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    """Headers for the response to the end user."""
    reservation: str | None = None
    """The id to settle. None if nothing was reserved. A refusal under your own `request_id` can have one too."""
    expires_in: float | None = None
    """Seconds for which the reservation lasts unless it is renewed."""
    request_id: str | None = None
    """Your `request_id`, or the one derived from it after waiting. Another client needs it for a refund."""

    @property
    def allowed(self) -> bool:
        return self.verdict == "allowed"

    @property
    def status(self) -> int:
        return {"allowed": 200, "over_limit": 429}.get(self.verdict, 503)

    def __bool__(self) -> bool:
        return self.allowed


@dataclass(frozen=True, kw_only=True)
class Usage:
    """What a customer has used of one rule. Times are in seconds."""

    rule: str
    limit: str
    """For display, such as "10/s" or "3 in flight"."""
    used: int
    remaining: int
    reset_after: float
    locked_for: float
    crash_charge: int
    """The part of `used` charged to every key as a precaution after an owner's crash. Some may be real usage."""

    @classmethod
    def _decode(cls, entry: dict[str, Any]) -> Self:
        return cls(
            rule=entry["rule"],
            limit=entry["limit"],
            used=entry["used"],
            remaining=entry["remaining"],
            reset_after=entry["reset_after_ms"] / 1000,
            locked_for=entry["locked_for_ms"] / 1000,
            crash_charge=entry["crash_charge"],
        )


@dataclass(frozen=True, kw_only=True)
class Override:
    """One customer's stored limit."""

    rule: str
    attributes: Mapping[str, str]
    limit: str
    burst: int | None
    expires_at: datetime | None
    active: bool
    """False while its rule is missing or no longer fits it."""

    @classmethod
    def _decode(cls, entry: dict[str, Any]) -> Self:
        expires_at = _seconds(entry.get("expires_at_ms"))
        return cls(
            rule=entry["rule"],
            attributes=entry["attributes"],
            limit=entry["limit"],
            burst=entry.get("burst"),
            expires_at=None if expires_at is None else datetime.fromtimestamp(expires_at, UTC),
            active=entry["active"],
        )


class Reply(NamedTuple):
    headers: dict[str, str]
    body: dict[str, Any]

    def decision(self) -> Decision:
        return Decision(
            verdict=self.body["verdict"],
            degraded=self.body.get("degraded", False),
            retry_after=_seconds(self.body.get("retry_after_ms")),
            reservation=self.body.get("reservation"),
            expires_in=_seconds(self.body.get("expires_in_ms")),
            matched=tuple(
                MatchedRule(
                    rule=rule["rule"],
                    algorithm=rule.get("algorithm"),
                    allowed=rule["allowed"],
                    remaining=rule.get("remaining"),
                    reset_after=_seconds(rule.get("reset_after_ms")),
                    source=rule.get("source"),
                    shadow=rule.get("shadow", False),
                )
                for rule in self.body.get("matched", ())
            ),
            headers={name: value for name, value in self.headers.items() if name.startswith(FORWARDED_HEADERS)},
        )


def fallback(*, allow: bool) -> Decision:
    headers = {"x-leasehold-degraded": "true"}
    if allow:
        return Decision(verdict="allowed", degraded=True, headers=headers)
    return Decision(verdict="unavailable", degraded=True, retry_after=1, headers=headers | {"retry-after": "1"})


def lacks_only_slots(decision: Decision) -> bool:
    """The retry time is then a guess. False if degraded, because each such attempt may be charged."""
    violated = {rule.algorithm for rule in decision.matched if not rule.allowed and not rule.shadow}
    return violated == {"concurrency"} and decision.retry_after is not None and not decision.degraded


def encode(fields: Mapping[str, Any]) -> bytes:
    call = _present(fields)
    if "attributes" in call:
        attributes = {name: _attribute(value) for name, value in call["attributes"].items()}
        # Older servers reject null, so it is sent only if there is nothing else.
        attributes = call["attributes"] = _present(attributes) or attributes
        # Only a list of pairs can repeat a name.
        if any(isinstance(value, list) for value in attributes.values()):
            call["attributes"] = [
                (name, one)
                for name, value in attributes.items()
                for one in (value if isinstance(value, list) else [value])
            ]
    if isinstance(call.get("request_id"), str):
        call["request_id"] = unescaped(call["request_id"])
    if isinstance(call.get("limits"), Mapping):
        call["limits"] = _present(call["limits"])
    body = json.dumps(call, ensure_ascii=False, default=_plain).encode(errors="replace")
    if len(body) > BODY_BYTES_MAX:
        raise RejectedError(413, f"attributes: the call has {len(body)} bytes; send at most {BODY_BYTES_MAX}")
    return body


def decode(operation: str, status: int, headers: dict[str, str], content: bytes) -> Reply:
    """Raises ConnectionError if another address may do better."""
    try:
        parsed = json.loads(content)
    except ValueError:
        parsed = None
    body = parsed if isinstance(parsed, dict) else {}
    if "verdict" in body or (operation not in ("check", "reserve") and status == 200 and body):
        return Reply(headers, body)
    detail = body.get("detail", "not a Leasehold response; check the address")
    if status >= 500 or status == 408:
        raise ConnectionError(f"status {status}: {detail}")
    raise RejectedError(status, detail)


def unescaped(text: str) -> str:
    """Reads text with `surrogateescape` bytes as Latin-1, as Go does. Otherwise each such byte would become "?"."""
    try:
        raw = text.encode(errors="surrogateescape")
    except UnicodeEncodeError:
        return text
    try:
        return raw.decode()
    except UnicodeDecodeError:
        return raw.decode("latin-1")


def _present(values: Mapping[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def _attribute(value: object) -> object:
    if isinstance(value, list):
        return [_attribute(one) for one in value] or None
    # The server counts an integer by its digits, but reads only 64 bits from a JSON number.
    if isinstance(value, int) and not -(2**63) <= value < 2**64:
        return str(int(value))
    return unescaped(value) if isinstance(value, str) else value


def _plain(value: object) -> object:
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    if isinstance(value, UUID):
        return str(value)
    raise TypeError(f"attributes, limits or costs: cannot send type {type(value).__name__}; convert it to str or int")


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000
