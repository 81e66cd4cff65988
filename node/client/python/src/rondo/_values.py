"""What reads and writes return."""

import json
import re
from dataclasses import dataclass, field, replace
from datetime import datetime
from typing import Any

from ._errors import Conflict

JSON_TYPE = re.compile(r"[^;]*[/+]json\s*(;|$)", re.IGNORECASE)


@dataclass(frozen=True)
class Value:
    """Stored bytes, and what is stored with them."""

    data: bytes
    content_type: str = "application/octet-stream"
    content_encoding: str | None = None
    meta: dict[str, str] = field(default_factory=dict)
    expires: datetime | None = None

    @property
    def text(self) -> str:
        return self.data.decode()

    def json(self) -> Any:
        return json.loads(self.data)

    @staticmethod
    def of(value: object) -> "Value":
        """Takes bytes and text as they are, and anything else as JSON."""
        if isinstance(value, Value):
            return value
        if isinstance(value, bytes | bytearray | memoryview):
            return Value(bytes(value))
        if isinstance(value, str):
            return Value(value.encode(), "text/plain; charset=utf-8")
        text = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        return Value(text.encode(), "application/json")


def successor(old: Value, changed: object, data: bytes) -> Value:
    """What an update stores if its function has returned `changed`, which `Value.of` turns into `data`.

    For a JSON value, a `str` is the new JSON text, unless that would be invalid or turn a string into something else.
    """
    if isinstance(changed, str) and JSON_TYPE.match(old.content_type) and (before := json_kind(old.data)):
        after = json_kind(data)
        if after is None or (before is str and after is not str):
            data = json.dumps(changed, ensure_ascii=False).encode()
    return replace(old, data=data, content_encoding=old.content_encoding if isinstance(changed, bytes) else None)


def json_kind(data: bytes) -> type | None:
    """`None` if the data is no JSON. `int` refuses `NaN` and `Infinity`, which Python would take."""
    try:
        return type(json.loads(data, parse_constant=int, parse_int=float))
    except ValueError:
        return None


@dataclass(frozen=True)
class Version:
    """What a client has seen of a key. Pass it as `after` to the next call on that key."""

    etag: str | None
    context: str | None


@dataclass(frozen=True)
class Entry(Version):
    """The values of a key: none, one, or several after concurrent writes. It is false if there is none."""

    values: tuple[Value, ...]

    def __bool__(self) -> bool:
        return bool(self.values)

    @property
    def value(self) -> Value:
        """The only value. Raises `KeyError` for none, and `Conflict` for several."""
        return only(self.values)


@dataclass(frozen=True)
class Head(Version):
    """What a key has, without its data. It is false if there is no value.

    If there is exactly one, it has its size, the time of its write, and a `value` whose `data` is empty.
    """

    bytes: int | None = None
    modified: datetime | None = None
    value: Value | None = None

    def __bool__(self) -> bool:
        return self.etag is not None


def only(values: tuple[Value, ...]) -> Value:
    if not values:
        raise KeyError("the key has no value")
    if len(values) > 1:
        raise Conflict(f"the key has {len(values)} siblings; merge `values` into one")
    return values[0]


@dataclass(frozen=True)
class Item:
    """A key of a listing, with its values. Pass its `version` as `if_unchanged` or `after` to change what was found."""

    key: str
    values: tuple[Value, ...]
    version: Version = field(default=Version(None, None), compare=False, repr=False)

    @property
    def value(self) -> Value:
        """The only value. Raises `Conflict` for several."""
        return only(self.values)


@dataclass(frozen=True)
class KeyInfo:
    """What a listing tells of a key: the number of its values, their size together, and the time of the latest."""

    key: str
    etag: str
    siblings: int
    bytes: int
    modified: datetime


@dataclass(frozen=True)
class Page:
    """A part of a listing. A watch after `watch_id` reports every write that the listing may lack.

    A listing with values fills `items`, and any other `details`. On the first page of a query, `skipped` counts the keys
    that it can miss because they exceed a limit of the index.
    """

    keys: list[str]
    folders: list[str]
    watch_id: str | None
    details: list[KeyInfo] = field(default_factory=list, compare=False)
    items: list[Item] = field(default_factory=list)
    skipped: int = 0
