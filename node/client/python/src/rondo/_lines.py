"""Values as JSON, in the lines of batches and in events."""

import base64
import json
import re
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

from ._values import Value

BETWEEN_PARTS = re.compile(r"[\s,:]*")


def in_json(text: str | None) -> object:
    """The text of a header, which need not be UTF-8."""
    data = (text or "").encode(errors="surrogateescape")
    is_utf8 = text is None or data.decode(errors="replace") == text
    return text if is_utf8 else {"base64": base64.b64encode(data).decode()}


def from_json(text: Any) -> str:
    return text if isinstance(text, str) else base64.b64decode(text["base64"]).decode(errors="surrogateescape")


def line_of(bucket: str, key: str, value: Value) -> dict[str, object]:
    """The line that stores exactly this value."""
    return {
        "op": "put",
        "bucket": bucket,
        "key": key,
        "base64": base64.b64encode(value.data).decode(),
        "content_type": in_json(value.content_type),
        "content_encoding": in_json(value.content_encoding),
        "meta": {name: in_json(text) for name, text in value.meta.items()},
        "expires": value.expires and value.expires.astimezone(UTC).isoformat(),
    }


def parts(text: str) -> Iterator[str]:
    """The elements of an array, or the names and values of an object, as they are written."""
    decoder, end = json.JSONDecoder(parse_int=str), 1
    while (between := BETWEEN_PARTS.match(text, end)) and text[between.end()] not in "]}":
        end = decoder.raw_decode(text, between.end())[1]
        yield text[between.end() : end]


def members(text: str) -> dict[str, str]:
    each = parts(text)
    return {json.loads(name): value for name, value in zip(each, each, strict=True)}


def values_in(line: dict[str, str]) -> tuple[Value, ...]:
    """The values among the members of a line. Those of a dump come byte for byte."""
    if "siblings" in line:
        return tuple(value for sibling in parts(line["siblings"]) for value in values_in(members(sibling)))
    read = {name: json.loads(text) for name, text in line.items() if name != "value"}
    if "base64" in read:
        data = base64.b64decode(read["base64"])
    elif (text := line.get("value", read.get("text"))) is not None:
        data = text.encode()
    else:
        return ()
    encoding, expires = read.get("content_encoding"), read.get("expires")
    meta = {name: from_json(text) for name, text in read.get("meta", read.get("metadata", {})).items()}
    kind = from_json(read["content_type"])
    return (Value(data, kind, encoding and from_json(encoding), meta, expires and datetime.fromisoformat(expires)),)
