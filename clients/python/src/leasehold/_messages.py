"""Requests, decisions and errors of the HTTP API."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple
from uuid import UUID

Attributes = Mapping[str, str | int | bool | bytes | UUID | None]
"""What rules match and count by. An attribute whose value is None is absent."""

# The server's bound. It may close the connection on a larger body, which would look like an outage.
BODY_BYTES_MAX = 64 * 1024
FORWARDED_HEADERS = ("ratelimit", "x-ratelimit-", "retry-after", "x-leasehold-degraded")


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
    """No address answered a report, refund or reset. It may still have been applied."""


@dataclass(frozen=True, kw_only=True)
class MatchedRule:
    """One rule's part in a decision. Optional fields are None if no counter decided."""

    rule: str
    allowed: bool
    remaining: int | None
    reset_after: float | None
    """Seconds until the counter equals a fresh one."""
    source: str | None


@dataclass(frozen=True, kw_only=True)
class Decision:
    """The answer to a check. It is true if the request is allowed."""

    verdict: Literal["allowed", "over_limit", "unavailable"]
    degraded: bool = False
    """A failure mode decided, here or on the server."""
    retry_after: float | None = None
    """Seconds. None if the request is allowed, or can never be."""
    matched: tuple[MatchedRule, ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    """Headers for the response to the end user."""

    @property
    def allowed(self) -> bool:
        return self.verdict == "allowed"

    @property
    def status(self) -> int:
        return {"allowed": 200, "over_limit": 429}.get(self.verdict, 503)

    def __bool__(self) -> bool:
        return self.allowed


class Reply(NamedTuple):
    headers: dict[str, str]
    body: dict[str, Any]

    def decision(self) -> Decision:
        return Decision(
            verdict=self.body["verdict"],
            degraded=self.body.get("degraded", False),
            retry_after=_seconds(self.body.get("retry_after_ms")),
            matched=tuple(
                MatchedRule(
                    rule=rule["rule"],
                    allowed=rule["allowed"],
                    remaining=rule.get("remaining"),
                    reset_after=_seconds(rule.get("reset_after_ms")),
                    source=rule.get("source"),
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


def encode(attributes: Attributes, **fields: object) -> bytes:
    # Older servers reject null, so it is sent only if there is nothing else.
    present = {name: value for name, value in attributes.items() if value is not None}
    text = json.dumps({"attributes": present or dict(attributes), **fields}, ensure_ascii=False, default=_text)
    body = text.encode(errors="replace")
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
    if "verdict" in body or (operation != "check" and status == 200 and body):
        return Reply(headers, body)
    detail = body.get("detail", "not a Leasehold response; check the address")
    if status >= 500 or status == 408:
        raise ConnectionError(f"status {status}: {detail}")
    raise RejectedError(status, detail)


def _text(value: object) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="backslashreplace")
    if isinstance(value, UUID):
        return str(value)
    raise TypeError(f"attributes: cannot send type {type(value).__name__}; use str, int, bool, bytes, UUID or None")


def _seconds(milliseconds: int | None) -> float | None:
    return None if milliseconds is None else milliseconds / 1000
