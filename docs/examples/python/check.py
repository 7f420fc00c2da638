"""Checks six logins against `leasehold dev`. Usage: python3 check.py [URL]"""

import json
import sys
from http.client import HTTPException
from typing import NamedTuple
from urllib.error import HTTPError
from urllib.request import Request, urlopen


class Decision(NamedTuple):
    allowed: bool
    retry_after_seconds: int | None = None


def check(
    server: str,
    domain: str,
    attributes: dict[str, str],
    *,
    fail_open: bool,
    timeout_ms: int = 5000,
) -> Decision:
    """Charges one request. `fail_open` decides when Leasehold does not answer."""
    request = Request(
        f"{server}/v1/check",
        data=json.dumps({"domain": domain, "attributes": attributes}).encode(),
        headers={
            "content-type": "application/json",
            "x-request-timeout-ms": str(timeout_ms),
        },
    )
    try:
        with urlopen(request, timeout=timeout_ms / 1000):
            return Decision(allowed=True)
    except HTTPError as response:
        # Never fail open on a rejected request: an end user may have provoked it.
        if response.code not in (429, 503):
            raise ValueError(response.read().decode()) from response
        retry_after = response.headers.get("retry-after")
        return Decision(False, int(retry_after) if retry_after else None)
    except (OSError, HTTPException):
        return Decision(allowed=fail_open)


def main() -> None:
    server = sys.argv[1] if len(sys.argv) > 1 else "http://127.0.0.1:7600"
    login = {"path": "/api/v1/login", "ip": "203.0.113.8"}
    for _ in range(6):
        allowed, seconds = check(server, "api", login, fail_open=False)
        retry = f", retry in {seconds} s" if seconds else ""
        print("allowed" if allowed else f"denied{retry}")


if __name__ == "__main__":
    main()
