"""Client for the Leasehold rate limiter. Middleware is in the modules asgi, wsgi, flask and django."""

from ._client import AsyncClient, Client
from ._messages import (
    Attributes,
    Decision,
    DeniedError,
    LeaseholdError,
    Limits,
    MatchedRule,
    Override,
    RejectedError,
    UnavailableError,
    Usage,
)
from ._operations import Hold

__all__ = [
    "AsyncClient",
    "Attributes",
    "Client",
    "Decision",
    "DeniedError",
    "Hold",
    "LeaseholdError",
    "Limits",
    "MatchedRule",
    "Override",
    "RejectedError",
    "UnavailableError",
    "Usage",
]
