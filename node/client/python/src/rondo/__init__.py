"""Client of Rondo. `Client` and `AsyncClient` have the same calls."""

from ._async import AsyncClient
from ._errors import ConditionFailed, Conflict, Locked, LockLost, RondoError, Unavailable
from ._locks import Lock
from ._sync import Client
from ._values import Entry, Page, Value, Version
from ._watch import Event

__all__ = [
    "AsyncClient",
    "Client",
    "ConditionFailed",
    "Conflict",
    "Entry",
    "Event",
    "Lock",
    "LockLost",
    "Locked",
    "Page",
    "RondoError",
    "Unavailable",
    "Value",
    "Version",
]
