"""Client for the Leasehold rate limiter. Middleware is in the modules asgi, wsgi, flask and django."""

from ._client import AsyncClient, Client
from ._messages import Attributes, Decision, LeaseholdError, MatchedRule, RejectedError, UnavailableError

__all__ = [
    "AsyncClient",
    "Attributes",
    "Client",
    "Decision",
    "LeaseholdError",
    "MatchedRule",
    "RejectedError",
    "UnavailableError",
]
