"""The calls on keys, as plans."""

import inspect
import math
import operator
import secrets
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any, TypedDict

import httpx

from ._errors import ConditionFailed, Conflict, RondoError, Unavailable
from ._exchange import NO_ETAG, Line, confirms_absence, exchange
from ._http import Headers, Response, raw_fields
from ._idempotency import IdempotencyOptions, aged, marks_among, marks_of
from ._lines import from_json, line_of
from ._nodes import (
    MIN_VERSION,
    READS,
    RECEIPTS_VERSION,
    REPLAYS_VERSION,
    Attempts,
    Nodes,
    Plan,
    Reply,
    backoff,
    check_names,
)
from ._paths import escaped, escaped_bucket, path_of, query_of, query_of_write
from ._plain import FIELD_OF_HEADER, is_plain
from ._results import Failure, version_of
from ._values import Entry, Head, Value, Version, successor

Level = int | str | None
Lifetime = int | str | timedelta | None
META = "rondo-meta-"


class RequestOptions(TypedDict, total=False):
    quorum: str | None
    headers: Mapping[str, str]


class GetOptions(RequestOptions, total=False):
    if_changed: Entry
    conflicts: bool


class Conditions(TypedDict, total=False):
    if_unchanged: Version
    if_exists: bool
    if_fields: Mapping[str, object]


class CheckOptions(Conditions, total=False):
    if_absent: bool


class WriteOptions(RequestOptions, IdempotencyOptions, Conditions, total=False):
    w: Level
    after: Version | None


class PutOptions(WriteOptions, total=False):
    if_absent: bool
    ttl: Lifetime


class PatchOptions(PutOptions, total=False):
    keep_ttl: bool


class AddOptions(PatchOptions, total=False):
    field: str
    min: int | None
    max: int | None


def new_key() -> str:
    """Makes a key that no other client has. Such keys sort by the time at which they were made."""
    return f"{time.time_ns() // 1000:014x}{secrets.token_hex(8)}"


def own_headers(options: RequestOptions) -> dict[str, str]:
    """The options that the line of a batch cannot have."""
    headers = {name.title(): text for name, text in options.get("headers", {}).items()}
    return headers | ({"Rondo-Quorum": quorum} if (quorum := options.get("quorum")) else {})


def write_headers(options: WriteOptions) -> dict[str, str]:
    """The same for a write."""
    if not options:
        return {}

    headers, marks = own_headers(options), marks_of(options)
    for name, text in marks_among(headers).items():
        if marks.get(name, text) != text:
            raise ValueError(f"the {name} header conflicts with an argument of the call")
    return headers | marks


def kind_of(error: RondoError) -> str:
    return str(error.problem.get("type")).removeprefix("urn:rondo:problem:")


def value_of(reply: Response) -> Value:
    headers = reply.headers
    meta = {name.removeprefix(META): value for name, value in headers.items() if name.startswith(META)}
    expires = datetime.fromisoformat(headers["rondo-expires"]) if "rondo-expires" in headers else None
    return Value(reply.body, headers["content-type"], headers.get("content-encoding"), meta, expires)


def read_headers(r: Level, after: Version | None, options: RequestOptions) -> Headers:
    return {"Rondo-R": r, "Rondo-Context": None if after is None else after.context, **own_headers(options)}


def head(nodes: Nodes, bucket: str, key: str, r: Level, after: Version | None, options: RequestOptions) -> Plan[Head]:
    check_names(options, RequestOptions)
    try:
        reply = yield from nodes.send("HEAD", path_of(bucket, key), read_headers(r, after, options), (bucket, key))
    except RondoError as error:
        if error.problem.get("status") not in (404, 409) or error.problem["context"] is None:
            raise
        return Head(error.problem["etag"], error.problem["context"])
    # A proxy that compresses leaves out the length.
    version, size = version_of(reply), reply.headers.get("content-length")
    modified = parsedate_to_datetime(reply.headers["last-modified"])
    return Head(version.etag, version.context, int(size) if size else None, modified, value_of(reply))


def get(
    nodes: Nodes,
    bucket: str,
    key: str,
    r: Level = None,
    after: Version | None = None,
    field: str = "",
    options: GetOptions | None = None,
) -> Plan[Entry]:
    check_names(options := options or {}, GetOptions)
    entry = yield from read(nodes, bucket, key, r, after, field, options)
    if isinstance(entry, Entry):
        return entry
    whole = yield from head(nodes, bucket, key, r, entry, {"headers": own_headers(options)})
    # An ETag from after the read could be that of a value with the field. With one from before, a condition only fails.
    if whole.context != entry.context:
        entry = yield from read(nodes, bucket, key, r, whole, field, options)
    return entry if isinstance(entry, Entry) else Entry(whole.etag, entry.context, ())


def read(
    nodes: Nodes, bucket: str, key: str, r: Level, after: Version | None, field: str, options: GetOptions
) -> Plan[Entry | Version]:
    """Returns no `Entry` if the value lacks the field, and the node does not tell its ETag."""
    path, deadline = path_of(bucket, key), time.monotonic() + nodes.timeout
    headers, query = read_headers(r, after, options), query_of({"field": field, "conflicts": options.get("conflicts")})
    known = options.get("if_changed")
    unless = {"If-None-Match": f'"{known.etag}"'} if known else {}
    while time.monotonic() < deadline:
        try:
            reply = yield from nodes.send("GET", path + query, {**headers, **unless}, (bucket, key))
        except RondoError as error:
            if known and error.problem.get("status") == 304:
                return known
            if query and kind_of(error) == "siblings":
                raise Conflict("cannot read individual fields, because the key has siblings", error.problem) from None
            if kind_of(error) not in ("no-such-key", "no-such-field", "deleted", "siblings"):
                raise
            problem = error.problem
            if kind_of(error) == "no-such-field" and not problem["etag"]:
                return Version(None, problem["context"])
        else:
            return Entry(version_of(reply).etag, reply.headers["rondo-context"], (value_of(reply),))
        try:
            # The problem has the values too, but not byte for byte.
            values = []
            for sibling in problem.get("siblings", ()):
                reply = yield from nodes.send(
                    "GET", f"{path}?sibling={escaped(sibling['etag'])}", headers, (bucket, key)
                )
                values.append(value_of(reply))
            return Entry(problem["etag"], problem["context"], tuple(values))
        except RondoError as error:
            if error.problem.get("status") != 404:
                raise
        yield backoff(0)
    raise Unavailable("the key's values are changing faster than they can be read")


def write(nodes: Nodes, line: Line, attempts: Attempts | None = None) -> Plan[Version]:
    """Sends a plain request where that is exact, and otherwise the line of a batch.

    A node does not take a line for the repetition of a plain request. So a write with the caller's key is a plain
    request if it can be one, as it is in any other client.
    """
    attempts = attempts or Attempts(nodes, is_write=True, name=line.name, headers=line.headers)
    if line.headers and "expires" not in line.fields:
        return (yield from write_plainly(attempts, line))
    if line.headers and line.headers.keys() - marks_among(line.headers).keys():
        raise ValueError("`quorum` and `headers` cannot be used with `expires`; use `ttl` instead")
    if not is_plain(line.fields):
        return (yield from write_line(attempts, line))
    try:
        return (yield from write_plainly(attempts, line))
    except RondoError as error:
        if (parameter := error.problem.get("parameter")) in FIELD_OF_HEADER:
            error.problem["parameter"] = FIELD_OF_HEADER[parameter]
        raise


def write_line(attempts: Attempts, line: Line) -> Plan[Version]:
    yield from exchange(attempts, [line])
    if isinstance(line.result, RondoError):
        raise line.result
    return Version(line.result.etag, line.result.context)


def write_plainly(attempts: Attempts, line: Line) -> Plan[Version]:
    method, path, headers, body = request_for(line.fields)
    attempts.may_overlap = True
    try:
        while True:
            result = yield from attempts.make(method, path, {**headers, **line.headers}, body)
            if isinstance(result, Response) and result.status < 300:
                if "rondo-context" in result.headers:
                    attempts.finish()
                    return version_of(result)
                # Every node gives a context, so this success is that of some other server.
                result = replace(result, status=502, body=b"")
            yield attempts.fail(result)
    except RondoError as error:
        if not confirms_absence(line.fields, error.problem):
            raise
        return Version(None, error.problem["context"])


def request_for(line: Mapping[str, Any]) -> tuple[str, str, Headers, bytes]:
    """The method, path, headers and body of the request that a line stands for."""
    headers, body = {"Rondo-Context": line.get("context"), **condition_headers(line)}, b""
    if line["op"] == "put":
        stored = {"Content-Type": line["content_type"], "Content-Encoding": line["content_encoding"]}
        stored |= {META + name: text for name, text in line["meta"].items()}
        headers |= {name: from_json(text) for name, text in stored.items() if text is not None}
        body = line["base64"]
    elif line["op"] == "patch":
        kind, member = ("json", "json_patch") if "json_patch" in line else ("merge", "value")
        headers["Content-Type"], body = f"application/{kind}-patch+json", Value.of(line[member]).data
    path = path_of(line["bucket"], line["key"]) + query_of_write(line, ("w", "ttl", "keep_ttl"))
    return "PATCH" if line["op"] == "renew" else line["op"].upper(), path, headers, body


def condition(op: object, options: Conditions) -> dict[str, object]:
    """The condition of a write, as fields of a line. The node refuses one that contradicts itself."""
    fields: dict[str, object] = {"if_match": "*"} if options.get("if_exists") else {}
    if "if_fields" in options:
        # Without this error, a request would have no condition.
        if not options["if_fields"]:
            raise ValueError("`if_fields` must map at least one JSON Pointer to a value, as in {'/status': 'held'}")
        fields["if_fields"] = dict(options["if_fields"])
    if options.get("if_absent"):
        fields["if_none_match"] = "*"
    if "if_unchanged" in options:
        etag = options["if_unchanged"].etag
        fields |= {"if_match": etag} if etag else {"if_none_match": "*"}
    # A node refuses this condition on a write that has no effect under it.
    return {"if_match": NO_ETAG} if op in ("delete", "renew") and fields == {"if_none_match": "*"} else fields


def condition_headers(line: Mapping[str, object]) -> dict[str, str]:
    given = {name.replace("_", "-"): line[name] for name in ("if_match", "if_none_match") if name in line}
    return {name: "*" if etag == "*" else f'"{etag}"' for name, etag in given.items()}


def with_options(line: dict[str, object], options: WriteOptions) -> Line:
    if (after := options.get("after")) is not None:
        line["context"] = after.context
    return Line(line | condition(line["op"], options) | {"w": options.get("w")}, write_headers(options))


def in_words(ttl: Lifetime) -> int | str | None:
    return math.ceil(ttl.total_seconds()) if isinstance(ttl, timedelta) else ttl


def put(bucket: str, key: str, value: object, options: PutOptions) -> Line:
    check_names(options, PutOptions)
    line = line_of(bucket, key, Value.of(value)) | {"ttl": in_words(options.get("ttl"))}
    # `null` would mean never, and not the bucket's lifetime.
    if line["ttl"] is not None or line["expires"] is None:
        del line["expires"]
    return with_options(line, options)


def delete(bucket: str, key: str, options: WriteOptions) -> Line:
    check_names(options, WriteOptions)
    return with_options({"op": "delete", "bucket": bucket, "key": key}, options)


def check(bucket: str, key: str, options: CheckOptions) -> Line:
    check_names(options, CheckOptions)
    return Line({"op": "check", "bucket": bucket, "key": key, **condition("check", options)})


def patch(bucket: str, key: str, changes: Mapping[str, object], options: PatchOptions) -> Line:
    # Any other JSON would replace the whole document.
    if not isinstance(changes, Mapping):
        raise TypeError(f"a patch must be a dict, not {type(changes).__name__}")
    return edit({"op": "patch", "bucket": bucket, "key": key, "value": dict(changes)}, options)


def json_patch(bucket: str, key: str, steps: Sequence[Mapping[str, object]], options: PatchOptions) -> Line:
    if not isinstance(steps, Sequence) or not all(isinstance(step, Mapping) for step in steps):
        raise TypeError("a JSON Patch must be a list of dicts")
    return edit({"op": "patch", "bucket": bucket, "key": key, "json_patch": list(map(dict, steps))}, options)


def edit(line: dict[str, object], options: PatchOptions) -> Line:
    check_names(options, AddOptions if line["op"] == "add" else PatchOptions)
    return with_options(line | {"ttl": in_words(options.get("ttl")), "keep_ttl": options.get("keep_ttl")}, options)


def properties(nodes: Nodes, bucket: str) -> Plan[dict[str, Any]]:
    return (yield from nodes.send("GET", f"/v1/buckets/{escaped_bucket(bucket)}")).json()


def update(
    nodes: Nodes, bucket: str, key: str, change: Callable[[Entry], object], options: IdempotencyOptions
) -> Plan[Entry]:
    check_names(options, IdempotencyOptions)
    began, failures, marks = time.monotonic(), 0, marks_of(options)
    # A repetition writes another value than the first call. Only a register then knows the key after later writes.
    if marks and (yield from properties(nodes, bucket)).get("mode") != "linearizable":
        raise RondoError(f"an update with an idempotency key requires the bucket {bucket} to be linearizable")
    while True:
        old = yield from get(nodes, bucket, key)
        changed = change(old)
        if inspect.isawaitable(changed):
            changed = yield changed
        if changed is None:
            raise TypeError("the function returned None instead of the new value")
        new = Value.of(changed)
        line = put(bucket, key, new, {"if_unchanged": old})
        if old and not isinstance(changed, Value):
            new = successor(old.values[-1], changed, new.data)
            line = with_options(line_of(bucket, key, new), {"if_unchanged": old})
        try:
            if marks:
                written = yield from write_with_key(nodes, line, old, aged(marks, time.monotonic() - began))
            else:
                attempts = Attempts(nodes, is_write=True, name=line.name, needs_certainty=True)
                written = yield from write(nodes, line, attempts)
            if written is None:
                return old
            # Without an ETag, the value has expired meanwhile and nothing was written.
            if written.etag:
                return Entry(written.etag, written.context, (new,))
        except ConditionFailed as error:
            # If an earlier attempt was carried out, the change would be made twice.
            if error.maybe_applied:
                raise
        except RondoError as error:
            if not marks or kind_of(error) != "idempotency-key-reused":
                raise
            return (yield from get(nodes, bucket, key))
        if time.monotonic() >= began + nodes.timeout:
            raise Unavailable("the key changed or expired before each attempt to update it")
        yield backoff(failures)
        failures += 1


def write_with_key(nodes: Nodes, line: Line, old: Entry, marks: Mapping[str, str]) -> Plan[Version | None]:
    """The write of an update. `None` if an earlier call with these marks has stored the same value.

    It is always a line: all calls must write in one form, whatever the value is by then.
    """
    began = time.monotonic()
    headers: dict[str, str | int] = {**marks, MIN_VERSION: REPLAYS_VERSION}
    attempts = Attempts(nodes, is_write=True, name=line.name, headers=headers, needs_certainty=True)
    try:
        written = yield from write_line(attempts, line)
        # After a retry, the answer may be that of this call's own first attempt.
        is_in_doubt = line.is_replayed and attempts.has_resent
    except RondoError as error:
        if error.problem.get("parameter") != MIN_VERSION:
            raise
        # Below that version, the absence of the mark means nothing.
        headers, is_in_doubt = dict(aged(marks, time.monotonic() - began)), True
        attempts = Attempts(nodes, is_write=True, name=line.name, headers=headers, needs_certainty=True)
        written = yield from write_line(attempts, Line(line.fields))
    if not written.etag:
        return written
    # This call has read the very version that it is told of, so it has not written that.
    if written.etag == old.etag:
        return None
    is_repetition = (yield from still_holds(nodes, *line.name, old)) if is_in_doubt else line.is_replayed
    return None if is_repetition else written


def still_holds(nodes: Nodes, bucket: str, key: str, old: Entry) -> Plan[bool]:
    try:
        return (yield from get(nodes, bucket, key)).etag == old.etag
    except RondoError:
        # The write has succeeded, so the call must not fail.
        return False


def addition(bucket: str, key: str, amount: int, options: AddOptions) -> Line:
    numbers = {"add": operator.index(amount), "min": options.get("min"), "max": options.get("max")}
    # Nodes of an earlier release refuse a bound even if it is `null`.
    given = {name: operator.index(number) for name, number in numbers.items() if number is not None}
    return edit({"op": "add", "bucket": bucket, "key": key, "field": options.get("field"), **given}, options)


def add(nodes: Nodes, bucket: str, key: str, amount: int, options: AddOptions) -> Plan[int]:
    line, attempts = addition(bucket, key, amount, options), Attempts(nodes, is_write=True, name=(bucket, key))
    path = path_of(bucket, key) + query_of_write(line.fields, ("add", "min", "max", "field", "w", "ttl", "keep_ttl"))
    headers = {"Rondo-Context": line.fields.get("context"), **condition_headers(line.fields), **line.headers}
    if nodes.may_keep_receipts():
        attempts.may_overlap = True
        try:
            return int((yield from attempts.send("POST", path, {**headers, MIN_VERSION: RECEIPTS_VERSION})).body)
        except RondoError as error:
            if not nodes.refuses_receipts(error.problem):
                raise
    attempts.may_overlap = False
    # Without receipts, the node needs a context from before the first attempt to refuse one that could count twice.
    # An old context only makes it refuse sooner, so one owner is enough. Older nodes refuse R in a linearizable bucket.
    r, field = 1 if options.get("w") else None, options.get("field", "")
    try:
        seen = yield from read(nodes, bucket, key, r, None, field, {"quorum": options.get("quorum")})
    except RondoError as error:
        raise type(error)(str(error), error.problem, attempts.maybe_applied) from None
    return int(
        (yield from attempts.send("POST", path, headers, repeats=f"&repeats={escaped(seen.context or '')}")).body
    )


def renew(nodes: Nodes, bucket: str, key: str, ttl: Lifetime, options: WriteOptions) -> Plan[Version | None]:
    check_names(options, WriteOptions)
    line = with_options({"op": "renew", "bucket": bucket, "key": key, "ttl": in_words(ttl)}, options)
    try:
        renewed = yield from write_plainly(Attempts(nodes, is_write=True, name=line.name), line)
    except RondoError as error:
        if kind_of(error) == "siblings":
            raise Conflict("the key has siblings", error.problem, error.maybe_applied) from None
        if kind_of(error) not in ("no-such-key", "deleted"):
            raise
        return None
    return renewed if renewed.etag else None


def request(nodes: Nodes, method: str, path: str, body: object, headers: Mapping[str, str] | None) -> Plan[Reply]:
    # Anything else would become a part of the endpoint's address.
    if not path.startswith("/"):
        raise ValueError(f"a path must start with a slash: {path!r}")
    value, method = None if body is None else Value.of(body), method.upper()
    attempts = Attempts(nodes, is_write=method not in READS)
    # The path is read as that of a URL, so it may have spaces and characters beyond ASCII.
    path = httpx.URL(f"http://node{path}").raw_path.decode()
    sent = {"Content-Type": value.content_type} if value else {}
    sent |= {name.title(): text for name, text in (headers or {}).items()}
    while True:
        result = yield from attempts.make(method, path, sent, value.data if value else b"")
        if isinstance(result, Response) and (result.status < 300 or result.status == 304):
            return Reply(result.status, httpx.Headers(raw_fields(result.fields)), result.body)
        url, pause = attempts.node.url, attempts.fail(result)
        # Not every route recognises a repetition.
        if attempts.maybe_applied:
            raise Failure.of(result).error(url, maybe_applied=True)
        yield pause
