"""When a request is late, and whether it may be hedged. This module does no I/O.

docs/clients/overview.md#failover states the rule, which all clients follow.
"""

import math
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import TypeVar

# The minimum leaves a node time for its own hedge, which is cheaper.
DELAY_SECONDS_MIN, DELAY_SECONDS_UNMEASURED = 0.05, 0.1
SAMPLES_MAX, TABLE_ENTRIES_MAX = 64, 1024
# The budget is counted in responses: this many pay for one hedge.
HEDGE_COST = 64
BUDGET_MAX = 4 * HEDGE_COST
OVERDRAFT_INTERVAL_SECONDS = 0.25
AVOIDED_SECONDS = 10.0
# How long a refusal waits for the other attempt, which may still succeed.
GRACE_SECONDS_MIN = 0.3
# A larger request is slow because of its size.
BODY_BYTES_MAX, BATCH_LINES_MAX = 64 << 10, 100
HEDGED_READS = ("/v1/kv/", "/v1/buckets/")

V = TypeVar("V")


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
    avoided_until: float = -math.inf
    # Until then, hedges of this node's attempts are free.
    free_until: float = -math.inf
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

    def record(self, kind: Hashable, seconds: float) -> None:
        entry_of(self.latencies, kind, lambda: deque(maxlen=SAMPLES_MAX)).append(seconds)
        self.budget = min(BUDGET_MAX, self.budget + 1)

    def avoid(self, node: Hashable, now: float) -> None:
        self.standing(node).avoided_until = now + AVOIDED_SECONDS

    def is_avoided(self, node: Hashable, now: float) -> bool:
        return now < self.standing(node).avoided_until

    def note_loss(self, node: Hashable, now: float) -> None:
        self.standing(node).free_until = now + AVOIDED_SECONDS

    def note_win(self, node: Hashable, now: float) -> None:
        standing = self.standing(node)
        standing.free_until = min(standing.free_until, now)

    def admit(self, node: Hashable, delay: float, began: float, now: float) -> bool:
        """Whether an attempt that is late at this node may be hedged. Charges the budget if so."""
        standing = self.standing(node)

        # The node or a connection is at fault and does no work, so a hedge adds no load. An attempt asks only now and
        # then. It must not miss its turn because another one has won a race in between.
        if began + delay < standing.free_until:
            return True

        if self.budget >= HEDGE_COST:
            self.budget -= HEDGE_COST
            return True

        # If all callers wait for a frozen node, no response refills the budget.
        is_stuck = now - began >= max(OVERDRAFT_INTERVAL_SECONDS, 2 * delay)
        if is_stuck and now >= standing.overdraft_at:
            standing.overdraft_at = now + OVERDRAFT_INTERVAL_SECONDS
            return True

        return False

    def standing(self, node: Hashable) -> Standing:
        return entry_of(self.nodes, node, Standing)
