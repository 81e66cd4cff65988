"""One request to `/v1/batch`, with its repetitions. Only the lines that may still pass are repeated."""

import json
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import chain, repeat
from typing import Any

from ._errors import RondoError, Unavailable
from ._hedging import BATCH_LINES_MAX
from ._http import Response
from ._lines import members, text_of, values_in
from ._nodes import MIN_VERSION, RECEIPTS_VERSION, Attempts, Plan
from ._results import BATCH, Failure, Result
from ._values import Entry

# Keeps the place of a line that is done: a node knows a repeated write by the Idempotency-Key and the line's number.
DONE = b'{"end":true}'
# For a read, these problems are answers.
ANSWERS = {f"urn:rondo:problem:{name}" for name in ("no-such-key", "no-such-field", "deleted", "siblings")}
# A line has these beside its problem. The problem of a single request has them as members.
VERSION = ("etag", "context")
# No value has this ETag. A write with it as its condition changes nothing, and is told whether the key has a value.
NO_ETAG = "no-value"
# The ETag of a missing key in the result of a line. An entry has `None` instead.
ABSENT_ETAG = "absent"


def confirms_absence(fields: Mapping[str, object], problem: Mapping[str, object]) -> bool:
    """Whether the problem is the answer to a write with `NO_ETAG`, and says that the key has no value."""
    is_refused = problem.get("type") == "urn:rondo:problem:condition-failed"
    return fields.get("if_match") == NO_ETAG and is_refused and problem.get("etag") is None


class Line:
    """A line during the attempts. It is open while it needs another one."""

    def __init__(self, fields: Mapping[str, Any], headers: Mapping[str, str] | None = None) -> None:
        """With `headers`, it can only be sent as a request of its own."""
        self.fields, self.headers = fields, headers or {}
        self.op, self.name, self.encoded = fields["op"], (fields["bucket"], fields["key"]), b""
        self.is_open, self.maybe_applied = True, False
        # Whether the node has marked its result as that of an earlier attempt.
        self.is_replayed = False
        self.result: Entry | RondoError = Unavailable("the call was not sent, because earlier calls failed")

    def text(self) -> bytes:
        """The line as JSON. After the first call, it no longer follows changes of the caller's objects."""
        self.encoded = self.encoded or text_of(self.fields)
        return self.encoded

    def read(self, reply: Response) -> Entry | Response:
        """The entry in a line of the response, or the reply that a single request would have failed with."""
        try:
            answer = members(reply.body.decode())
            status, version = int(answer["status"]), {name: json.loads(answer.get(name, "null")) for name in VERSION}
            problem = json.loads(answer.get("error", "{}")) | version
            self.is_replayed = json.loads(answer.get("replayed", "false")) is True
        except (ValueError, LookupError, TypeError):
            return replace(reply, status=502, body=b"")
        if answer.get("final") == "true":
            self.maybe_applied = False
        is_answer = problem.get("type") in ANSWERS if self.op == "get" else confirms_absence(self.fields, problem)
        if status >= 300 and not is_answer:
            return replace(reply, status=status, body=json.dumps(problem).encode())
        etag = None if version["etag"] == ABSENT_ETAG else version["etag"]
        return Entry(etag, version["context"], values_in(answer))

    def note(self, result: Entry | Result, url: str) -> None:
        if isinstance(result, Entry):
            self.result, self.is_open = result, False
            return
        failure = Failure.of(result)
        self.maybe_applied |= failure.is_unknown and self.op != "get"
        self.result = failure.error(url, self.maybe_applied)
        self.is_open = failure.is_retryable


def send(attempts: Attempts, lines: Sequence[Line], min_version: int | None) -> Plan[Result]:
    body = b"\n".join(line.text() if line.is_open else DONE for line in lines)
    attempts.may_overlap = may_overlap(lines, min_version)
    result = yield from attempts.make("POST", BATCH, {MIN_VERSION: min_version} if min_version else {}, body)
    if attempts.has_loser_in_doubt:
        for line in lines:
            line.maybe_applied |= line.is_open and line.op != "get"
    return result


def may_overlap(lines: Sequence[Line], min_version: int | None) -> bool:
    """Whether a batch can be hedged. With several lines on one key, one attempt could overtake the other."""
    if len(lines) > BATCH_LINES_MAX or len({line.name for line in lines}) < len(lines):
        return False
    return min_version is not None or all(line.op != "add" for line in lines)


def give_up_doubtful_additions(lines: Sequence[Line]) -> None:
    """Without receipts, a repeated addition could count twice."""
    for line in lines:
        line.is_open &= not (line.op == "add" and line.maybe_applied)


def give_up_overtaken(lines: Sequence[Line]) -> None:
    """A node goes on after a line that has failed. Its repetition would come after the later lines on its key."""
    decided = set()
    for line in reversed(lines):
        line.is_open &= line.name not in decided
        if not line.is_open:
            decided.add(line.name)


def attempt(attempts: Attempts, lines: Sequence[Line]) -> Plan[dict[Line, Result]]:
    """Sends the open lines. Returns the failures of those that another attempt could mend."""
    has_receipts = attempts.nodes.may_keep_receipts() and any(line.op == "add" for line in lines)
    if has_receipts:
        whole = yield from send(attempts, lines, RECEIPTS_VERSION)
        if isinstance(whole, Response) and whole.status == 400:
            has_receipts = not attempts.nodes.refuses_receipts(whole.json())
    if not has_receipts:
        give_up_doubtful_additions(lines)
        whole = yield from send(attempts, lines, None)
    reply = whole if isinstance(whole, Response) and whole.status < 300 else None
    failures: dict[Line, Result] = {}
    for line, text in zip(lines, chain(reply.body.split(b"\n") if reply else (), repeat(b"")), strict=False):
        if line.is_open:
            result = line.read(replace(reply, body=text)) if reply else whole
            line.note(result, attempts.node.url)
            if isinstance(result, Entry):
                # A bucket with a limit lets a few lines through each second, which is no reason to give up.
                attempts.deadline = time.monotonic() + attempts.nodes.timeout
            elif Failure.of(result).is_retryable:
                failures[line] = result
    if not has_receipts:
        give_up_doubtful_additions(lines)
    give_up_overtaken(lines)
    return failures


def exchange(attempts: Attempts, lines: Sequence[Line]) -> Plan[None]:
    """Gives each line its result. Lines stay open if no node has decided on them in time."""
    try:
        while failures := (yield from attempt(attempts, lines)):
            attempts.maybe_applied |= any(line.maybe_applied for line in failures)
            # Also if no line is left, so that the next call does not begin at a node that has failed.
            pause = attempts.fail(max(failures.values(), key=lambda result: Failure.of(result).retry_after))
            if not any(line.is_open for line in failures):
                return
            yield pause
        attempts.finish()
    except Unavailable:
        # Each line has its own last failure.
        return
    except RondoError as error:
        for line in lines:
            if line.is_open:
                line.result = error
