"""The position of a watch, and its server-sent events."""

import json
import math
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypedDict

from ._errors import RondoError
from ._http import Address, Request, Response
from ._lines import members, values_in
from ._nodes import Attempt, Attempts, Nodes, check_names
from ._paths import escaped, escaped_bucket, query_of
from ._results import is_web_page
from ._values import Value
from ._watch_state import WatchState

# Nodes send a heartbeat every 15 s.
SILENCE_SECONDS = 35.0
# An event can have all siblings of a key, and JSON can double their size.
EVENT_BYTES_MAX = 1 << 30


class WatchOptions(TypedDict, total=False):
    after: str | None
    values: bool
    expiry: bool
    silence: float
    once: bool
    report_end: bool
    state: str | os.PathLike[str] | None


@dataclass(frozen=True)
class Event:
    """`kind` is `watching` at first, then `put`, `delete`, `conflict`, `expire` or `gap`, and `end` with `report_end`.

    Only a change has a key. `values` is `None` unless the watch asks for them and the node could read them.
    While an owner is away, an event can have `resume`. A watch after that repeats fewer events than one after the `id`.
    """

    kind: str
    key: str | None
    id: str | None
    values: tuple[Value, ...] | None = None
    resume: str | None = None


class Watch:
    def __init__(self, nodes: Nodes, bucket: str, prefix: str, options: WatchOptions) -> None:
        check_names(options, WatchOptions)
        self.nodes, self.id, self.has_values = nodes, options.get("after"), options.get("values")
        file, self.is_once = options.get("state"), options.get("once")
        # It is an option, because a program that does not know the event would take it for a change.
        self.reports_end = options.get("report_end")
        self.state = None if file is None else WatchState(file, f"{escaped(bucket)}/{escaped(prefix)}")
        self.id = (self.state.load() if self.state else None) or self.id
        flags = {"values": self.has_values, "expiry": options.get("expiry"), "once": self.is_once}
        query = query_of({"prefix": prefix, **flags})
        self.path, self.silence = f"/v1/watch/{escaped_bucket(bucket)}{query}", options.get("silence", SILENCE_SECONDS)
        self.attempts = Attempts(nodes, is_write=False, timeout=self.silence + nodes.timeout)
        self.has_begun, self.has_ended, self.rest = False, False, bytearray()
        self.is_answered = False

    def attempt(self) -> Attempt:
        return Attempt(self.nodes.timeout, self.request, self.cancelled)

    def cancelled(self, node: Address) -> None:
        """Most watches end this way, so it counts only against a node that has not answered."""
        if not self.is_answered:
            self.nodes.leave(node)

    def request(self) -> Request:
        self.rest.clear()
        self.attempts.sent_at, self.is_answered = time.monotonic(), False
        headers = {"Last-Event-ID": self.id, "Prefer": "exact", "Accept-Encoding": "identity"}
        return self.attempts.request(self.attempts.node, "GET", self.path, headers, b"", self.nodes.attempt_timeout)

    def begin(self, request: Request, response: Response) -> None:
        """Takes the head of a successful response. Only from now on may the node be silent for long."""
        if is_web_page(response):
            raise self.attempts.not_from_a_node()
        request.seconds = self.silence
        self.is_answered = True

    def read(self, piece: bytes) -> Iterator[Event]:
        searched = max(0, len(self.rest) - 1)
        self.rest += piece
        blocks: list[bytearray] = []
        # Split as bytes, because a key can have characters that Python takes for line ends.
        if self.rest.find(b"\n\n", searched) >= 0:
            *blocks, self.rest = self.rest.split(b"\n\n")
        if len(self.rest) > EVENT_BYTES_MAX:
            raise RondoError("the response is not an event stream")
        for block in blocks:
            fields = dict(line.partition(": ")[::2] for line in block.decode().split("\n"))
            event_id, resume = fields.get("id", self.id), fields.get("resume")
            before, self.id = self.id, resume or event_id
            self.attempts.has_worked, self.attempts.refused_at = True, math.inf
            if not self.is_once:
                # Once it has begun, a watch outlasts any outage.
                self.attempts.failures, self.attempts.deadline = 0, math.inf
            elif self.id != before:
                self.attempts.failures, self.attempts.deadline = 0, time.monotonic() + self.silence + self.nodes.timeout
            self.has_ended = fields.get("event") == "end"
            is_reported = self.reports_end if self.has_ended else "event" in fields
            if not is_reported:
                self.save()
            if not self.has_begun:
                self.has_begun = True
                yield Event("watching", None, event_id, None, resume)
            if is_reported:
                data = members(fields["data"])
                values = values_in(data) if self.has_values and "key" in data and "error" not in data else None
                yield Event(fields["event"], json.loads(data.get("key", "null")), event_id, values, resume)
                # The caller has asked for the next event, so its work on this one is done.
                self.save()

    def save(self) -> None:
        if self.state:
            self.state.save(self.id)
