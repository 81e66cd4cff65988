"""Calls on several keys of which all take effect, or none."""

import inspect
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from ._batch import Batch
from ._calls import kind_of
from ._errors import RondoError, Unavailable
from ._exchange import NO_ETAG, Line
from ._idempotency import IdempotencyOptions, marks_of
from ._nodes import Attempts, Nodes, Plan, backoff, check_names
from ._results import Failure
from ._routing import Name
from ._values import Entry

Decide = Callable[..., Batch | Awaitable[Batch | None] | None]
CONDITIONS = ("if_match", "if_none_match", "if_fields")


def transaction(nodes: Nodes, calls: Batch, options: IdempotencyOptions) -> Plan[list[Entry]]:
    check_names(options, IdempotencyOptions)
    return (yield from commit(nodes, calls._lines, marks_of(options)))


def commit(
    nodes: Nodes, lines: Sequence[Line], marks: Mapping[str, str], *, needs_certainty: bool = False
) -> Plan[list[Entry]]:
    """Every cluster that takes transactions keeps receipts. So all are repeated like a put, also those that add."""
    if not lines:
        return []
    lines = [without_refusal_as_answer(line) for line in lines]
    is_write = any(line.op != "get" for line in lines)
    attempts = Attempts(
        nodes, is_write=is_write, name=primary(lines), spans_keys=True, headers=marks, needs_certainty=needs_certainty
    )
    attempts.may_overlap = True
    body = b"\n".join(line.text() for line in lines)
    reply = yield from attempts.send("POST", "/v1/transaction", {"Content-Type": "application/x-ndjson"}, body)
    url, answers, entries = attempts.node.url, reply.body.strip().split(b"\n"), []
    if len(answers) != len(lines):
        raise RondoError(f"{url}: the response has {len(answers)} results for {len(lines)} lines", None, is_write)
    for line, answer in zip(lines, answers, strict=True):
        result = line.read(replace(reply, body=answer))
        if not isinstance(result, Entry):
            raise Failure.of(result).error(url, is_write)
        entries.append(result)
    return entries


def primary(lines: Sequence[Line]) -> Name:
    """The lowest key that is written, or else the lowest key. Its leader has most of the steps of the transaction.

    Nodes compare bytes of UTF-8, which have the order of their code points.
    """
    return min(lines, key=lambda line: (line.op in ("get", "check"), line.name)).name


def without_refusal_as_answer(line: Line) -> Line:
    """Alone, the delete of a key that must be absent is a write whose refusal is its success. That would end a transaction."""
    if line.fields.get("if_match") != NO_ETAG:
        return line
    return Line({**line.fields, "op": "check", "if_match": None, "if_none_match": "*"})


def transact(nodes: Nodes, keys: Iterable[Name], decide: Decide) -> Plan[list[Entry]]:
    names, began, failures = [name_of(key) for key in keys], time.monotonic(), 0
    reads = [Line({"op": "get", "bucket": bucket, "key": key}) for bucket, key in names]
    seen = yield from commit(nodes, reads, {})
    while True:
        calls = decide(*seen)
        if inspect.isawaitable(calls):
            calls = yield calls
        # The keys were read at one instant, so there is nothing left to confirm.
        if calls is None or (isinstance(calls, Batch) and not calls):
            return []
        if not isinstance(calls, Batch):
            raise TypeError(f"the function must return a Batch or None, not {type(calls).__name__}")
        read = dict(zip(names, seen, strict=True))
        lacks_etag = any(entry.etag is None for entry in seen)
        try:
            return (yield from commit(nodes, guarded(calls._lines, read), {}, needs_certainty=lacks_etag))[: len(calls)]
        except RondoError as error:
            if error.problem.get("status") not in (409, 412):
                raise
            refusal, changed = error, changed_entry(error, read)
        # An attempt without an answer may still be on its way. Only an ETag that has gone rules it out: that never returns.
        if refusal.maybe_applied and (changed is None or changed.etag is None):
            raise Unavailable("a retry of the transaction was rejected", refusal.problem, maybe_applied=True)
        yield backoff(failures)
        failures += 1
        before, seen = seen, (yield from commit(nodes, reads, {}))
        # A node names any one of the lines that fail. That may be a call that the function has made of an outdated value.
        if changed is None and [entry.etag for entry in before] == [entry.etag for entry in seen]:
            raise refusal
        if time.monotonic() >= began + nodes.timeout:
            raise Unavailable("a concurrent write changed a key before each attempt to commit the transaction")


def name_of(key: object) -> Name:
    match key:
        case (str(bucket), str(name)):
            return bucket, name
    raise TypeError(f"each key to read must be a (bucket, key) pair: {key!r}")


def guarded(calls: Sequence[Line], read: Mapping[Name, Entry]) -> list[Line]:
    """Gives each key that was read the condition that it is unchanged: in the call that writes it, or in a check."""
    if any(call.op == "get" for call in calls):
        raise ValueError("the function passed to `transact` must not return a `get`; add the key to the keys to read")
    written = {call.name for call in calls}
    checks = [Line({"op": "check", "bucket": name[0], "key": name[1]}) for name in read if name not in written]
    return [unchanged(line, read[line.name]) if line.name in read else line for line in (*calls, *checks)]


def unchanged(line: Line, entry: Entry) -> Line:
    if any(line.fields.get(name) is not None for name in CONDITIONS):
        raise ValueError(f"{'/'.join(line.name)} was read, so its call cannot have another condition")
    if entry.etag:
        return Line({**line.fields, "if_match": entry.etag})
    # A node refuses this condition on a delete, which would have no effect under it.
    return Line({**line.fields, "op": "check" if line.op == "delete" else line.op, "if_none_match": "*"})


def changed_entry(error: RondoError, read: Mapping[Name, Entry]) -> Entry | None:
    """What was read of the key whose condition has failed, if that is the cause of the error."""
    # A put whose time of expiry has passed gets this problem too, with a parameter, and would get it again.
    if kind_of(error) != "condition-failed" or error.problem.get("parameter"):
        return None
    return read.get((error.problem.get("bucket", ""), error.problem.get("key", "")))
