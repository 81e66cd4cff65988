"""The name that a caller gives a write, so that the write counts once however often the call is made."""

import math
from collections.abc import Mapping
from datetime import timedelta
from typing import TypedDict

KEY, AGE, SERIES = "Idempotency-Key", "Idempotency-Age", "Idempotency-Series"


class IdempotencyOptions(TypedDict, total=False):
    idempotency_key: str | None
    idempotency_age: float | timedelta | None


def marks_of(options: IdempotencyOptions) -> dict[str, str]:
    """The headers that the options stand for."""
    key, age = options.get("idempotency_key"), options.get("idempotency_age")
    if key is None:
        if age is not None:
            raise ValueError("`idempotency_age` requires `idempotency_key`")
        return {}
    # A node would take an empty key for none, and a variable that is not set would go unnoticed.
    if not (isinstance(key, str) and key and all("!" <= character <= "~" for character in key)):
        raise ValueError(f"an idempotency key must consist of visible ASCII characters: {key!r}")
    if age is None:
        return {KEY: key}
    seconds = age.total_seconds() if isinstance(age, timedelta) else age
    if not 0 <= seconds < math.inf:
        raise ValueError(f"`idempotency_age` must be the time since the first attempt: {age!r}")
    return {KEY: key, AGE: str(math.ceil(seconds * 1000))}


def marks_among(headers: Mapping[str, object]) -> dict[str, str]:
    """The caller's own marks. An empty one counts as absent, as it does for a node."""
    if KEY not in headers and AGE not in headers and SERIES not in headers:
        return {}

    given = {name: str(headers[name]).strip() for name in (KEY, AGE, SERIES) if headers.get(name) is not None}
    return {name: text for name, text in given.items() if text}


def aged(marks: Mapping[str, str], seconds: float) -> dict[str, str]:
    """The marks after this time. With too small an age, a node could overlook that it has forgotten the write."""
    if not marks.get(AGE, "").isdecimal():
        return dict(marks)
    return {**marks, AGE: str(int(marks[AGE]) + math.ceil(seconds * 1000))}
