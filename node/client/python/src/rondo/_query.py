"""The options that make a listing a query: it then finds keys by fields of their JSON values."""

import json
from decimal import Decimal
from typing import TypedDict

from ._paths import escaped

FieldValue = str | int | float | Decimal | bool | None
BOUNDS = ("gt", "gte", "lt", "lte")


class QueryOptions(TypedDict, total=False):
    index: str
    group: str
    eq: FieldValue | tuple[FieldValue, ...]
    gt: FieldValue
    gte: FieldValue
    lt: FieldValue
    lte: FieldValue
    skipped: bool


def literal(value: object) -> str:
    """The value as JSON, so that `42` does not find `"42"`."""
    if isinstance(value, Decimal):
        return str(value)
    if not isinstance(value, str | int | float | None):
        raise TypeError(
            f"a query value must be a string, number, bool or None, or a tuple for several fields, not {value!r}"
        )
    return json.dumps(value, ensure_ascii=False, allow_nan=False)


def comparisons(options: QueryOptions) -> str:
    """The parameters with values of fields, each after a `&`. `eq=None` finds `null`, but a bound of `None` is no bound."""
    eq = options.get("eq", ())
    pairs: list[tuple[str, object]] = [("eq", each) for each in (eq if isinstance(eq, tuple) else (eq,))]
    pairs += [(name, options.get(name)) for name in BOUNDS if options.get(name) is not None]
    # The empty text is a group too: that of the keys that begin with a slash.
    group = "" if options.get("group") is None else f"&group={escaped(options['group'])}"
    if (pairs or group or "index" in options) and not options.get("index"):
        raise ValueError("a query needs the name of an `index`")
    values = "".join(f"&{name}={escaped(literal(value))}" for name, value in pairs)
    return group + values + ("&typed=true" if pairs else "")
