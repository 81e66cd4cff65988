"""The position of a watch, and its server-sent events."""

import json
from collections.abc import Iterator
from dataclasses import dataclass

import httpx

from ._calls import escaped
from ._errors import RondoError
from ._nodes import Attempts, Nodes, Reply

# Nodes send a heartbeat every 15 s.
SILENCE_SECONDS = 35.0
EVENT_BYTES_MAX = 1 << 20


@dataclass(frozen=True)
class Event:
    """`kind` is `watching` at first, then `put`, `delete`, `conflict` or `gap`. The first and the last have no key."""

    kind: str
    key: str | None
    id: str | None


class Watch:
    def __init__(self, nodes: Nodes, bucket: str, prefix: str, after: str | None, silence: float) -> None:
        self.nodes, self.path, self.id = nodes, f"/v1/watch/{escaped(bucket)}?prefix={escaped(prefix)}", after
        self.silence = silence
        self.attempts = Attempts(nodes, "GET", silence + nodes.timeout)
        self.has_begun, self.rest = False, b""

    def request(self) -> httpx.Request:
        self.rest = b""
        return self.attempts.request(self.path, {"Last-Event-ID": self.id}, b"", self.nodes.attempt_timeout)

    def begin(self, response: httpx.Response) -> None:
        """Takes the head of a successful response. Only from now on may the node be silent for long."""
        if Reply(response.status_code, response.headers, b"").is_web_page():
            raise self.attempts.not_from_a_node()
        response.request.extensions["timeout"]["read"] = self.silence

    def read(self, piece: bytes) -> Iterator[Event]:
        # Split as bytes, because a key can have characters that Python takes for line ends.
        *blocks, self.rest = (self.rest + piece).split(b"\n\n")
        if len(self.rest) > EVENT_BYTES_MAX:
            raise RondoError("the response is not a stream of events")
        for block in blocks:
            fields = dict(line.partition(": ")[::2] for line in block.decode().split("\n"))
            self.id = fields.get("id", self.id)
            # Once it has begun, a watch outlasts any outage.
            self.attempts.failures, self.attempts.deadline = 0, float("inf")
            if not self.has_begun:
                self.has_begun = True
                yield Event("watching", None, self.id)
            if "event" in fields:
                yield Event(fields["event"], json.loads(fields["data"]).get("key"), self.id)
