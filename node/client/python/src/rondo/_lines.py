"""Values as JSON, in the lines of batches and in events."""

import base64
import contextlib
import json
import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from typing import Any

from ._values import Value

BETWEEN_PARTS = re.compile(r"[\s,:]*")
STRING_OR_BRACKET = re.compile(r'"[^"\\]*(?:\\.[^"\\]*)*"|([\[{])|([\]}])')
# Python refuses to build an integer of very many digits.
DECODER = json.JSONDecoder(parse_int=str)


def in_json(text: str | None) -> object:
    """The text of a header, which need not be UTF-8."""
    data = (text or "").encode(errors="surrogateescape")
    is_utf8 = text is None or data.decode(errors="replace") == text
    return text if is_utf8 else {"base64": base64.b64encode(data).decode()}


def from_json(text: Any) -> str:
    return text if isinstance(text, str) else base64.b64decode(text["base64"]).decode(errors="surrogateescape")


def line_of(bucket: str, key: str, value: Value) -> dict[str, object]:
    """The line that stores exactly this value. Only `text_of` encodes the data, because most lines are never sent."""
    return {
        "op": "put",
        "bucket": bucket,
        "key": key,
        "base64": bytes(memoryview(value.data)),
        "content_type": in_json(value.content_type),
        "content_encoding": in_json(value.content_encoding),
        "meta": {name: in_json(text) for name, text in value.meta.items()},
        "expires": value.expires and value.expires.astimezone(UTC).isoformat(),
    }


def text_of(line: Mapping[str, object]) -> bytes:
    if isinstance(data := line.get("base64"), bytes):
        line = {**line, "base64": base64.b64encode(data).decode()}
    return Value.of(line).data


def end_of(text: str, start: int) -> int:
    """Where the JSON value ends that begins at `start`. A node stores values that are too deep for Python's decoder."""
    with contextlib.suppress(RecursionError):
        return DECODER.raw_decode(text, start)[1]
    depth = 0
    for token in STRING_OR_BRACKET.finditer(text, start):
        depth += bool(token[1]) - bool(token[2])
        if not depth:
            return token.end()
    raise ValueError("unterminated JSON value")


def parts(text: str) -> Iterator[str]:
    """The elements of an array, or the names and values of an object, as they are written."""
    end = 1
    while (between := BETWEEN_PARTS.match(text, end)) and text[between.end()] not in "]}":
        end = end_of(text, between.end())
        yield text[between.end() : end]


def members(text: str) -> dict[str, str]:
    each = parts(text)
    return {json.loads(name): value for name, value in zip(each, each, strict=True)}


def built(text: str, levels: int = 3) -> Any:
    """Builds JSON that may contain stored values, as a problem with siblings does. What Python cannot build is `None`."""
    try:
        return json.loads(text)
    except json.JSONDecodeError:
        raise
    except (RecursionError, ValueError):
        if levels and text.startswith("{"):
            return {name: built(value, levels - 1) for name, value in members(text).items()}
        return [built(part, levels - 1) for part in parts(text)] if levels and text.startswith("[") else None


def object_in(body: bytes) -> dict[str, Any]:
    """The body if it is a JSON object. A proxy's error page is none."""
    try:
        parsed = built(body.decode("utf-8-sig"))
    except (ValueError, IndexError):
        return {}
    return parsed if isinstance(parsed, dict) else {}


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
