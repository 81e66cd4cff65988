"""The position of a watch, and its server-sent events."""

import json
import os
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import TypedDict

import httpx

from ._calls import escaped, query_of
from ._errors import RondoError
from ._lines import members, values_in
from ._nodes import Attempts, Nodes, check_names, is_web_page
from ._values import Value
from ._watch_state import WatchState

# Nodes send a heartbeat every 15 s.
SILENCE_SECONDS = 35.0
# An event can have all siblings of a key, with their values.
EVENT_BYTES_MAX = 1 << 28


class WatchOptions(TypedDict, total=False):
    after: str | None
    values: bool
    expiry: bool
    silence: float
    once: bool
    state: str | os.PathLike[str] | None


@dataclass(frozen=True)
class Event:
    """`kind` is `watching` at first, then `put`, `delete`, `conflict`, `expire` or `gap`.

    `watching` and `gap` have no key. `values` is `None` unless the watch asks for them and the node could read them.
    """

    kind: str
    key: str | None
    id: str | None
    values: tuple[Value, ...] | None = None


class Watch:
    def __init__(self, nodes: Nodes, bucket: str, prefix: str, options: WatchOptions) -> None:
        check_names(options, WatchOptions)
        self.nodes, self.id, self.has_values = nodes, options.get("after"), options.get("values")
        file, self.is_once = options.get("state"), options.get("once")
        self.state = None if file is None else WatchState(file, f"{escaped(bucket)}/{escaped(prefix)}")
        self.id = (self.state.load() if self.state else None) or self.id
        flags = {"values": self.has_values, "expiry": options.get("expiry"), "once": self.is_once}
        query = query_of({"prefix": prefix, **flags})
        self.path, self.silence = f"/v1/watch/{escaped(bucket)}{query}", options.get("silence", SILENCE_SECONDS)
        self.attempts = Attempts(nodes, "GET", self.silence + nodes.timeout)
        self.has_begun, self.has_ended, self.rest = False, False, bytearray()

    def request(self) -> httpx.Request:
        self.rest.clear()
        return self.attempts.request(self.path, {"Last-Event-ID": self.id}, b"", self.nodes.attempt_timeout)

    def begin(self, response: httpx.Response) -> None:
        """Takes the head of a successful response. Only from now on may the node be silent for long."""
        if is_web_page(response.headers):
            raise self.attempts.not_from_a_node()
        response.request.extensions["timeout"]["read"] = self.silence

    def read(self, piece: bytes) -> Iterator[Event]:
        searched = max(0, len(self.rest) - 1)
        self.rest += piece
        blocks: list[bytearray] = []
        # Split as bytes, because a key can have characters that Python takes for line ends.
        if self.rest.find(b"\n\n", searched) >= 0:
            *blocks, self.rest = self.rest.split(b"\n\n")
        if len(self.rest) > EVENT_BYTES_MAX:
            raise RondoError("the response is not a stream of events")
        for block in blocks:
            fields = dict(line.partition(": ")[::2] for line in block.decode().split("\n"))
            before, self.id = self.id, fields.get("id", self.id)
            if not self.is_once:
                # Once it has begun, a watch outlasts any outage.
                self.attempts.failures, self.attempts.deadline = 0, float("inf")
            elif self.id != before:
                self.attempts.failures, self.attempts.deadline = 0, time.monotonic() + self.silence + self.nodes.timeout
            self.has_ended = fields.get("event") == "end"
            if "event" not in fields or self.has_ended:
                self.save()
            if not self.has_begun:
                self.has_begun = True
                yield Event("watching", None, self.id)
            if "event" in fields and not self.has_ended:
                data = members(fields["data"])
                values = values_in(data) if self.has_values and "key" in data and "error" not in data else None
                yield Event(fields["event"], json.loads(data.get("key", "null")), self.id, values)
                # The caller has asked for the next event, so its work on this one is done.
                self.save()

    def save(self) -> None:
        if self.state:
            self.state.save(self.id)
