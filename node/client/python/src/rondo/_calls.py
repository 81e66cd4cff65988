"""The calls on keys, as plans."""

import base64
import json
import time
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from typing import TypedDict
from urllib.parse import quote

from ._errors import ConditionFailed, RondoError, Unavailable
from ._nodes import BATCH, Nodes, Plan, Reply, backoff
from ._values import Entry, Value, Version

Level = int | str | None
META = "rondo-meta-"
PAGE_KEYS = 1000


class DeleteOptions(TypedDict, total=False):
    after: Version
    if_unchanged: Version
    w: Level


class PutOptions(DeleteOptions, total=False):
    if_absent: bool
    ttl: int | str


def escaped(name: str) -> str:
    # httpx would resolve the key `..`.
    return quote(name, safe="").replace(".", "%2E")


def path_of(bucket: str, key: str) -> str:
    if not bucket or not key:
        raise ValueError("neither bucket nor key may be empty")
    return f"/v1/kv/{escaped(bucket)}/{escaped(key)}"


def kind_of(error: RondoError) -> str:
    return str(error.problem.get("type")).removeprefix("urn:rondo:problem:")


def value_of(reply: Reply) -> Value:
    headers = reply.headers
    meta = {name.removeprefix(META): value for name, value in headers.items() if name.startswith(META)}
    expires = datetime.fromisoformat(headers["Rondo-Expires"]) if "Rondo-Expires" in headers else None
    return Value(reply.body, headers["Content-Type"], headers.get("Content-Encoding"), meta, expires)


def get(nodes: Nodes, bucket: str, key: str, r: Level = None, after: Version | None = None) -> Plan[Entry]:
    path, deadline = path_of(bucket, key), time.monotonic() + nodes.timeout
    headers = {"Rondo-R": r, "Rondo-Context": None if after is None else after.context}
    while time.monotonic() < deadline:
        try:
            reply = yield from nodes.send("GET", path, headers)
        except RondoError as error:
            if kind_of(error) not in ("no-such-key", "deleted", "siblings"):
                raise
            problem = error.problem
        else:
            etag = reply.headers["ETag"].removeprefix("W/").strip('"')
            return Entry(etag, reply.headers["Rondo-Context"], (value_of(reply),))
        try:
            # The problem has the values too, but not byte for byte.
            values = []
            for sibling in problem.get("siblings", ()):
                reply = yield from nodes.send("GET", f"{path}?sibling={escaped(sibling['etag'])}", headers)
                values.append(value_of(reply))
            return Entry(problem["etag"] if values else None, problem["context"], tuple(values))
        except RondoError as error:
            if error.problem.get("status") != 404:
                raise
        yield backoff(0)
    raise Unavailable("the values of the key change faster than they can be read")


def write(nodes: Nodes, line: dict[str, object], options: DeleteOptions, timeout: float | None = None) -> Plan[Version]:
    """Sends the line of a batch, because no header can say when exactly a value expires."""
    if unknown := options.keys() - (PutOptions if line["op"] == "put" else DeleteOptions).__optional_keys__:
        raise TypeError(f"unknown options: {', '.join(sorted(unknown))}")
    if "after" in options:
        line["context"] = options["after"].context
    if "if_unchanged" in options:
        etag = options["if_unchanged"].etag
        line |= {"if_match": etag} if etag else {"if_none_match": "*"}
    body = json.dumps(line | {"w": options.get("w")}).encode()
    written = (yield from nodes.send("POST", BATCH, body=body, timeout=timeout)).json()
    return Version(written.get("etag"), written.get("context"))


def put(
    nodes: Nodes, bucket: str, key: str, value: object, options: PutOptions, timeout: float | None = None
) -> Plan[Version]:
    value = Value.of(value)
    line: dict[str, object] = {"op": "put", "bucket": bucket, "key": key, "meta": value.meta}
    line |= {"content_type": value.content_type, "content_encoding": value.content_encoding}
    line["base64"] = base64.b64encode(value.data).decode()
    if "ttl" in options:
        line["ttl"] = options["ttl"]
    elif value.expires:
        line["expires"] = value.expires.astimezone(UTC).isoformat()
    if options.get("if_absent"):
        line["if_none_match"] = "*"
    return write(nodes, line, options, timeout)


def delete(nodes: Nodes, bucket: str, key: str, options: DeleteOptions, timeout: float | None = None) -> Plan[Version]:
    return write(nodes, {"op": "delete", "bucket": bucket, "key": key}, options, timeout)


def update(nodes: Nodes, bucket: str, key: str, change: Callable[[Entry], object]) -> Plan[Entry]:
    deadline, failures = time.monotonic() + nodes.timeout, 0
    while True:
        old = yield from get(nodes, bucket, key)
        changed = change(old)
        if changed is None:
            raise TypeError("the function has returned None, and not the new value")
        new = Value.of(changed)
        if old and not isinstance(changed, Value):
            encoding = old.values[-1].content_encoding if isinstance(changed, bytes) else None
            new = replace(old.values[-1], data=new.data, content_encoding=encoding)
        try:
            written = yield from put(nodes, bucket, key, new, {"if_unchanged": old})
            # Without an ETag, the value has expired meanwhile and nothing was written.
            if written.etag:
                return Entry(written.etag, written.context, (new,))
        except ConditionFailed as error:
            # If an earlier attempt was carried out, the change would be made twice.
            if error.maybe_applied:
                raise
        if time.monotonic() >= deadline:
            raise Unavailable("the key has changed or expired before each attempt to update it")
        yield backoff(failures)
        failures += 1


def add(nodes: Nodes, bucket: str, key: str, amount: int) -> Plan[int]:
    return int((yield from nodes.send("POST", f"{path_of(bucket, key)}?add={amount:d}")).body)


def page(nodes: Nodes, bucket: str, prefix: str, r: Level, cursor: str) -> Plan[tuple[list[str], str | None]]:
    """Returns some keys, and the cursor of the next ones. The first cursor is empty."""
    query = f"limit={PAGE_KEYS}&prefix={escaped(prefix)}" + (cursor and f"&cursor={escaped(cursor)}")
    listed = (yield from nodes.send("GET", f"/v1/kv/{escaped(bucket)}?{query}", {"Rondo-R": r})).json()
    return [item["key"] for item in listed["items"]], listed["next"]
