"""The paths and queries of requests."""

import json
from collections.abc import Mapping, Sequence
from typing import Any
from urllib.parse import quote

from ._errors import RondoError


def query_of(parameters: Mapping[str, object]) -> str:
    """Leaves out what is not set, so that nodes of an earlier release accept the request."""
    given = {name: value for name, value in parameters.items() if value not in (None, "") and value is not False}
    if not given:
        return ""

    words = (f"{name}={'true' if value is True else escaped(str(value))}" for name, value in given.items())
    return "?" + "&".join(words)


def query_of_write(line: Mapping[str, Any], names: Sequence[str]) -> str:
    """The query with these fields of a line, and with its condition on fields."""
    parameters = {name: line.get(name) for name in names}
    if not (tests := line.get("if_fields")):
        return query_of(parameters)

    query = query_of(parameters | {"typed": True})
    return query + "".join(f"&if_field={escaped(at)}&eq={escaped(json.dumps(value))}" for at, value in tests.items())


def escaped(name: str) -> str:
    # A proxy would resolve the key `..`.
    return quote(name, safe="").replace(".", "%2E")


def escaped_bucket(bucket: str) -> str:
    """A proxy decodes `%2F`, and the rest of such a name would become a part of the key. No node could notice that."""
    if "/" in bucket:
        detail = f"a bucket name cannot contain a slash: {bucket!r}"
        problem = {"type": "urn:rondo:problem:bad-request", "status": 400, "detail": detail, "parameter": "bucket"}
        raise RondoError(f"400 {detail}", problem | {"etag": None, "context": None})
    return escaped(bucket)


def path_of(bucket: str, key: str) -> str:
    if not bucket or not key:
        raise ValueError("the bucket and the key must not be empty")
    return f"/v1/kv/{escaped_bucket(bucket)}/{escaped(key)}"
