"""Client of Rondo. `Client` and `AsyncClient` have the same calls."""

from ._async import AsyncClient
from ._batch import Batch, BatchFailed
from ._calls import new_key
from ._errors import ConditionFailed, Conflict, Locked, LockLost, RondoError, SkippedKeys, Unavailable
from ._indexes import Index
from ._locks import Lock
from ._nodes import Reply
from ._sync import Client
from ._values import Entry, Head, Item, KeyInfo, Page, Value, Version
from ._watch import Event

__all__ = [
    "AsyncClient",
    "Batch",
    "BatchFailed",
    "Client",
    "ConditionFailed",
    "Conflict",
    "Entry",
    "Event",
    "Head",
    "Index",
    "Item",
    "KeyInfo",
    "Lock",
    "LockLost",
    "Locked",
    "Page",
    "Reply",
    "RondoError",
    "SkippedKeys",
    "Unavailable",
    "Value",
    "Version",
    "new_key",
]
