"""When a late request is also sent to a second node, and which response counts. This module does no I/O.

`hedging.rs` of the Rust client has the same rules, and docs/decisions/0010 explains them.
"""

import math
import time
from collections import deque
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import TypeVar

import httpx

from ._http import RETRYABLE, Request, Response

# The minimum leaves a node time for its own hedge, which is cheaper.
DELAY_SECONDS_MIN, DELAY_SECONDS_UNMEASURED = 0.05, 0.1
SAMPLES_MAX, TABLE_ENTRIES_MAX = 64, 1024
# The budget is counted in responses: this many pay for one hedge.
HEDGE_COST = 64
BUDGET_MAX = 4 * HEDGE_COST
OVERDRAFT_INTERVAL_SECONDS = 1.0
AVOIDED_SECONDS = 10.0
# How long a refusal waits for the other attempt, which may still succeed.
GRACE_SECONDS_MIN = 0.3
# A larger request is slow because of its size.
BODY_BYTES_MAX, BATCH_LINES_MAX = 64 << 10, 100
HEDGED_READS = ("/v1/kv/", "/v1/buckets/")

V = TypeVar("V")
Result = Response | httpx.TransportError | None


def kind_of_request(method: str, path: str) -> Hashable:
    """Requests of one kind have similar latency: they share the method, the route and the bucket."""
    route, _, query = path.partition("?")
    segments = route.split("/", 4)
    return method, *segments[2:4], len(segments), "count=" in query


def entry_of(table: dict[Hashable, V], key: Hashable, default: Callable[[], V]) -> V:
    if (entry := table.get(key)) is None:
        if len(table) >= TABLE_ENTRIES_MAX:
            table.clear()
        entry = table[key] = default()
    return entry


@dataclass
class Standing:
    answered_at: float = -math.inf
    avoided_until: float = -math.inf
    overdraft_at: float = -math.inf


class Hedging:
    """What a client has measured. It has no lock, which a fork could inherit: a data race only miscounts a hedge."""

    def __init__(self) -> None:
        self.latencies: dict[Hashable, deque[float]] = {}
        self.nodes: dict[Hashable, Standing] = {}
        self.budget = BUDGET_MAX

    def delay(self, kind: Hashable) -> float:
        """The silence after which a request is late: twice the 90th percentile of its kind."""
        if not (samples := sorted(self.latencies.get(kind, ()))):
            return DELAY_SECONDS_UNMEASURED
        return max(DELAY_SECONDS_MIN, 2 * samples[(len(samples) - 1) * 9 // 10])

    def record(self, kind: Hashable, node: Hashable, began: float, now: float) -> None:
        entry_of(self.latencies, kind, lambda: deque(maxlen=SAMPLES_MAX)).append(now - began)
        self.standing(node).answered_at = now
        self.budget = min(BUDGET_MAX, self.budget + 1)

    def avoid(self, node: Hashable, now: float) -> None:
        self.standing(node).avoided_until = now + AVOIDED_SECONDS

    def is_avoided(self, node: Hashable, now: float) -> bool:
        return now < self.standing(node).avoided_until

    def admit(self, late: Hashable, spare: Hashable, delay: float, began: float, now: float) -> bool:
        """Whether a request that is late at one node may also go to a spare one. Charges the budget if so."""
        standing = self.standing(late)
        is_silent = now - standing.answered_at >= delay
        # Another hedge has shown that the node is at fault. It does no work, so replacing it adds no load.
        if is_silent and self.is_avoided(late, now) and not self.is_avoided(spare, now):
            return True
        if self.budget < HEDGE_COST:
            # If all callers wait for a frozen node, no response refills the budget.
            is_stuck = is_silent and now - began >= 2 * delay
            if not is_stuck or now < standing.overdraft_at:
                return False
            standing.overdraft_at = now + OVERDRAFT_INTERVAL_SECONDS
        self.budget = max(-BUDGET_MAX, self.budget - HEDGE_COST)
        return True

    def standing(self, node: Hashable) -> Standing:
        return entry_of(self.nodes, node, Standing)


class Verdict(IntEnum):
    """What the result of one attempt is worth. The higher one wins a race."""

    FAILURE = 0
    REFUSAL = 1
    SUCCESS = 2

    @staticmethod
    def of(statuses: Sequence[int], *, is_write: bool) -> "Verdict":
        """A batch has a status for each line, and an attempt without a response has none."""
        if not statuses or not RETRYABLE.isdisjoint(statuses):
            return Verdict.FAILURE
        # An absent key and siblings are ordinary results of a read.
        ordinary = () if is_write else (404, 409)
        return Verdict.SUCCESS if all(status < 400 or status in ordinary for status in statuses) else Verdict.REFUSAL


@dataclass
class Race:
    """An attempt and its hedge, as a transport sees them.

    While the first attempt has been silent for `delay`, the transport polls `start_hedge` until that returns a request.
    It reports each result, and abandons whatever still runs at `ends_at`.
    """

    delay: float
    grace: float
    make_hedge: Callable[[], Request | None]
    judge: Callable[[Request, Result], Verdict]
    on_overtaken: Callable[[], None]
    hedge: Request | None = None
    hedged_at: float = 0.0
    hedge_result: Result = None
    hedge_ended_at: float = 0.0
    ends_at: float = math.inf

    @property
    def poll_interval(self) -> float:
        return self.delay / 4

    def start_hedge(self) -> Request | None:
        self.hedge = self.make_hedge()
        self.hedged_at = time.monotonic()
        return self.hedge

    def report(self, request: Request, result: Result) -> None:
        verdict = self.judge(request, result)
        if request is self.hedge:
            self.hedge_ended_at = time.monotonic()
            self.hedge_result = result
            # A hedge must not fail a call that would have succeeded without it.
            if verdict is Verdict.FAILURE:
                return
            # Other calls must leave the node now, even if this one still waits for it.
            if self.ends_at == math.inf:
                self.on_overtaken()
        self.end_within(0 if verdict is Verdict.SUCCESS else self.grace)

    def end_within(self, seconds: float) -> None:
        self.ends_at = min(self.ends_at, time.monotonic() + seconds)

    def seconds_left(self) -> float | None:
        """`None` while the race has no end."""
        return None if self.ends_at == math.inf else max(0, self.ends_at - time.monotonic())
