"""What reads and writes return."""

import json
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from ._errors import Conflict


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
        if not self.values:
            raise KeyError("the key has no value")
        if len(self.values) > 1:
            raise Conflict(f"the key has {len(self.values)} values; merge `values` into one")
        return self.values[0]


@dataclass(frozen=True)
class Page:
    """A part of a listing. A watch after `watch_id` reports every write that the listing may lack."""

    keys: list[str]
    folders: list[str]
    watch_id: str | None
