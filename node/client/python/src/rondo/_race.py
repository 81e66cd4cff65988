"""An attempt, the search for a node that responds, and the hedge. This module does no I/O.

docs/clients/overview.md#failover states the rule, and `_racing` carries it out.
"""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from ._http import Address, Request, Response
from ._probes import PendingProbes
from ._results import Result, Verdict, is_final_rejection
from ._routing import Member

EARLY_PROBES = 10
EARLY_PROBE_INTERVAL_SECONDS, LATE_PROBE_INTERVAL_SECONDS = 0.05, 0.5


class Referee(Protocol):
    """Decides for a race what depends on the call and on the state of the client."""

    def spares(self, race: "Race") -> Sequence[Address]:
        """The nodes to try in turn. There are none while the budget allows no hedge."""

    def probe(self, node: Address) -> Request: ...

    def is_last_resort(self) -> bool:
        """Whether all other endpoints have failed in this call."""

    def judge(self, path: str, request: Request, result: Result) -> Verdict: ...

    def on_lost(self, winner: Address) -> None:
        """The node of the first attempt has lost the race."""

    def on_won(self) -> None: ...


@dataclass
class Race:
    """The first attempt is late after `delay` seconds of silence. Whatever still runs at `ends_at` is abandoned.

    If the request `is_probed_first`, it is sent only once: by the first attempt or as the hedge, whichever probe
    gets its response first.
    """

    referee: Referee
    path: str
    request_to: Callable[[Address], Request]
    delay: float
    # The least time for which a rejection waits for the other attempt.
    grace: float
    is_probed_first: bool

    spares: Sequence[Address] = ()
    probes: int = 0
    probed_at: float = -math.inf
    next_step_at: float = 0.0
    is_searching: bool = True
    first: Request | None = None
    is_first_over: bool = False
    hedge: Request | None = None
    hedged_at: float = 0.0
    hedge_result: Result = None
    hedge_ended_at: float = 0.0
    is_decided: bool = False
    ends_at: float = math.inf

    def patience(self, silent_since: float) -> float:
        """The seconds until `next_spare` is due."""
        if not self.is_searching:
            return math.inf
        return max(silent_since + self.delay, self.next_step_at) - time.monotonic()

    def next_spare(self, pending: PendingProbes) -> Address | None:
        now = time.monotonic()
        if pending.are_many() and now < self.probed_at + LATE_PROBE_INTERVAL_SECONDS:
            self.next_step_at = now + EARLY_PROBE_INTERVAL_SECONDS
            return None

        self.spares = self.spares or self.referee.spares(self)
        if not self.spares:
            self.next_step_at = now + self.delay / 4
            return None

        spare = self.spares[self.probes % len(self.spares)]
        self.probes += 1
        self.probed_at = now
        is_early = self.probes < EARLY_PROBES
        self.next_step_at = now + (EARLY_PROBE_INTERVAL_SECONDS if is_early else LATE_PROBE_INTERVAL_SECONDS)
        return spare

    def needs_probe(self, spare: Address) -> bool:
        """Routing has checked a member already."""
        return self.is_probed_first or not isinstance(spare, Member)

    def start_hedge(self, spare: Address) -> Request | None:
        """Only the first caller gets a request."""
        if not self.is_searching:
            return None

        self.is_searching = False
        self.hedge = self.request_to(spare)
        self.hedged_at = time.monotonic()
        if self.is_probed_first:
            self.decide(self.hedge)
        return self.hedge

    def may_send_first(self, probed: Response) -> bool:
        """Whether a request that is probed first follows the probe of its own node."""
        # If no node is ready, the request itself gets the error to report.
        is_acceptable = probed.status < 500 or self.referee.is_last_resort()
        if not (self.is_searching and is_acceptable):
            return False

        self.is_searching = False
        return True

    def report_first(self, first: Request, result: Result) -> None:
        self.is_searching = False
        self.is_first_over = True

        # An attempt also wins if it outruns the probes.
        verdict = self.referee.judge(self.path, first, result)
        if verdict is not Verdict.FAILURE:
            self.decide(first)

        is_conclusive = verdict is Verdict.SUCCESS or is_final_rejection(self.path, result)
        if is_conclusive or not self.hedge or self.hedge_result is not None:
            self.end_within(0)
        elif not self.needs_probe(self.hedge.address):
            # A node that has just responded to a probe is worth waiting for. This one may be frozen.
            self.end_within(self.grace)

    def report_hedge(self, first: Request, hedge: Request, result: Result) -> None:
        self.hedge_result = result
        self.hedge_ended_at = time.monotonic()

        # A hedge must not fail a call that would have succeeded without it.
        verdict = self.referee.judge(self.path, hedge, result)
        if verdict is Verdict.FAILURE:
            return

        # Other calls must leave the node now, even if this one still waits for it.
        self.decide(hedge)

        # An attempt that is still in its handshake cannot be applied, so a rejection need not wait for it.
        if verdict is Verdict.SUCCESS or not first.is_sent or is_final_rejection(self.path, result):
            self.end_within(0)
        else:
            self.end_within(max(self.grace, 2 * (self.hedge_ended_at - self.hedged_at)))

    def decide(self, winner: Request) -> None:
        if self.is_decided:
            return

        self.is_decided = True
        if winner is self.hedge:
            self.referee.on_lost(winner.address)
        else:
            self.referee.on_won()

    def end_within(self, seconds: float) -> None:
        self.ends_at = min(self.ends_at, time.monotonic() + seconds)

    def seconds_left(self) -> float | None:
        """`None` while the race has no end."""
        return None if self.ends_at == math.inf else max(0, self.ends_at - time.monotonic())
