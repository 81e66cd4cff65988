"""Failover and retries, without I/O. A plan yields requests and pauses, and each of the two clients carries them out."""

import math
import os
import random
import time
from collections.abc import Awaitable, Callable, Generator, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypedDict, TypeVar

import httpx

from ._connections import Withdrawn
from ._credentials import Credentials
from ._errors import RondoError, Unavailable
from ._hedging import BODY_BYTES_MAX, GRACE_SECONDS_MIN, HEDGED_READS, Hedging, kind_of_request
from ._http import RETRYABLE, Address, Headers, Request, Response, probe_of
from ._idempotency import AGE, KEY, SERIES, aged, marks_among
from ._lines import object_in
from ._race import Race
from ._results import FINAL, NOT_SENT, Failure, Result, Verdict, confirmed, is_web_page, may_have_done_more, statuses_of
from ._routing import Member, Name, Router
from ._series import IdleSeries

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.02, 2.0
# This bounds the number of probes in flight, however long an attempt may take.
PROBE_SECONDS_MAX = 6.0
READS = ("GET", "HEAD")
NOT_READY = "urn:rondo:problem:not-ready"
# From this cluster version on, nodes refuse a repetition that could count twice. Below it, they refuse the header.
MIN_VERSION, RECEIPTS_VERSION = "Rondo-Min-Version", 8
# After such a refusal, the client does without receipts for this long.
WITHOUT_RECEIPTS_SECONDS = 60
# From this cluster version on, nodes mark the answer to a retry as replayed.
REPLAYS_VERSION = 10


class Settings(TypedDict, total=False):
    token: str
    token_file: str
    ca_file: str
    timeout: float
    attempt_timeout: float
    routing: bool | None
    hedging: bool


@dataclass(frozen=True)
class Reply:
    """The response to a request."""

    status: int
    headers: httpx.Headers
    body: bytes

    def json(self) -> dict[str, Any]:
        """The body if it is a JSON object. A proxy's error page is none."""
        return object_in(self.body)


@dataclass(slots=True)
class Attempt:
    """A request that may `wait` some seconds for a connection. It is built afterwards, so its node and age are fresh."""

    wait: float
    request: Callable[[], Request]
    # Is told the node if the caller gives up on the request.
    on_cancelled: Callable[[Address], None]
    race: Race | None = None


T = TypeVar("T")
# An attempt gets its `Result`, a pause nothing, and an awaitable its value.
Plan = Generator[Attempt | float | Awaitable[object], Any, T]


def backoff(failures: int) -> float:
    return random.uniform(0.5, 1) * min(PAUSE_SECONDS_MAX, PAUSE_SECONDS_MIN * 2.0 ** min(failures, 16))


def check_names(options: Mapping[str, object], allowed: Any) -> None:
    """Refuses keyword arguments that the `TypedDict` does not have. Python itself does not."""
    if unknown := options.keys() - allowed.__optional_keys__:
        raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")


class Nodes:
    """The endpoints of a cluster. Requests that have no owner to go to use one until it fails."""

    def __init__(self, endpoints: str | Sequence[str] | None, settings: Settings) -> None:
        check_names(settings, Settings)
        if endpoints is None:
            endpoints = os.environ.get("RONDO_ENDPOINT") or "http://127.0.0.1:7700"
        listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.endpoints = [Address(endpoint.strip()) for endpoint in listed if endpoint.strip()]
        if not self.endpoints:
            raise ValueError("at least one endpoint is required")
        self.current = self.endpoints[0]
        self.series = IdleSeries()
        self.hedging = Hedging()
        self.is_hedging = settings.get("hedging", True)
        self.lacks_receipts_until = 0.0
        self.timeout = settings.get("timeout", 30.0)
        self.attempt_timeout = settings.get("attempt_timeout", 6.0)
        self.credentials = Credentials(settings.get("token"), settings.get("token_file"), settings.get("ca_file"))
        routing = settings.get("routing")
        # A login is for a proxy, which requests must not go around.
        is_off = routing not in (None, True) or any(endpoint.login for endpoint in self.endpoints)
        self.router = None if is_off else Router(self.endpoints, self.credentials, is_forced=bool(routing))

    def send(self, method: str, path: str, headers: Headers | None = None, name: Name | None = None) -> Plan[Response]:
        """Repeats a request until a node has decided on it. Raises `RondoError` for all but a success."""
        return Attempts(self, is_write=method not in READS, name=name).send(method, path, headers or {})

    def owners(self, name: Name | None) -> list[Member]:
        return self.router.owners(name, self.current) if self.router and name else []

    def avoid(self, loser: Address) -> None:
        """Keeps later requests from a node that has lost a race."""
        self.hedging.avoid(loser.place, time.monotonic())
        if isinstance(loser, Member):
            loser.avoid()
        if self.current.place == loser.place:
            self.current = min(self.endpoints, key=lambda node: self.hedging.standing(node.place).avoided_until)

    def leave(self, node: Address) -> None:
        """Lets later requests begin at the next endpoint, unless they do so already."""
        if self.current.place == node.place:
            self.current = self.endpoints[(self.endpoints.index(self.current) + 1) % len(self.endpoints)]

    def may_keep_receipts(self) -> bool:
        return time.monotonic() >= self.lacks_receipts_until

    def refuses_receipts(self, problem: Mapping[str, object]) -> bool:
        """Whether the problem is the refusal of `MIN_VERSION`. The client then remembers it."""
        if is_refused := problem.get("parameter") == MIN_VERSION:
            self.lacks_receipts_until = time.monotonic() + WITHOUT_RECEIPTS_SECONDS
        return is_refused


class Attempts:
    """The attempts of one request. They go to the first owner of its key, the endpoints, and the other owners."""

    def __init__(
        self,
        nodes: Nodes,
        *,
        is_write: bool,
        name: Name | None = None,
        spans_keys: bool = False,
        timeout: float | None = None,
        headers: Headers | None = None,
        needs_certainty: bool = False,
    ) -> None:
        """`name` is a key whose owners should get the request. With `spans_keys`, the request has other keys too.

        Each attempt gets the `headers`.
        With `needs_certainty`, the refusal of a hedged write waits for the other attempt until that times out.
        """
        self.needs_certainty = needs_certainty
        # Whether two attempts may run at once. A plan sets it, except for the reads of `HEDGED_READS`.
        self.may_overlap = False
        # Whether the request must not run twice at once, and so goes only to a node that has responded to a probe.
        self.is_probed_first = False
        # Whether the last attempt was a race whose loser may have written something.
        self.has_loser_in_doubt = False
        # Whether a write was retried or hedged, so that one attempt may have got the answer of another.
        self.has_resent = False
        self.nodes, self.is_write, self.name, self.headers = nodes, is_write, name, headers or {}
        self.began = time.monotonic()
        self.deadline = self.began + (nodes.timeout if timeout is None else timeout)
        self.node, self.failures, self.maybe_applied = nodes.current, 0, False
        self.owners: list[Member] = []
        self.not_before: dict[Address, float] = {}
        # The places where an attempt was silent. Other open connections to them may be dead too.
        self.silent: set[object] = set()
        # For the place of each endpoint, whether its last failure was a bad certificate.
        self.distrusted: dict[object, bool] = {}
        self.idempotency_key = os.urandom(16).hex() if self.is_write else None
        self.series = nodes.series.take(None if spans_keys else name) if self.is_write else None
        # When the first attempt began that may have been carried out.
        self.attempted = 0.0
        # When the last attempt began.
        self.sent_at = 0.0
        # The last failure that a node has described, with its address. It says more than the silence of another node.
        self.described: tuple[Failure, str] | None = None
        # Whether a node has accepted the request, which is then a watch, and since when its token has been refused.
        self.has_worked, self.refused_at = False, math.inf

    def seconds_left(self) -> float:
        return self.deadline - time.monotonic()

    def send(self, method: str, path: str, headers: Headers, body: bytes = b"", repeats: str = "") -> Plan[Response]:
        """Makes attempts until one succeeds. `repeats` is appended to the path once one may have been carried out."""
        while True:
            result = yield from self.make(method, path + repeats if self.maybe_applied else path, headers, body)
            if isinstance(result, Response) and result.status < 300:
                self.finish()
                return result
            yield self.fail(result)

    def make(self, method: str, path: str, headers: Headers, body: bytes) -> Plan[Result]:
        """Makes the next attempt, and hedges it if it is late."""

        def request_to(node: Address, *, is_repeated: bool) -> Request:
            self.has_resent |= is_repeated
            given = {**self.headers, **headers}
            given |= self.marks(marks_among(given), is_repeated=is_repeated)
            # A node that hangs must leave time for another one.
            seconds = min(self.nodes.attempt_timeout, self.seconds_left() / min(2, self.candidates()))
            return self.request(node, method, path, given, body, max(seconds, PAUSE_SECONDS_MIN))

        def first() -> Request:
            self.sent_at = time.monotonic()
            if not self.failures:
                self.choose_node(race)
            if not self.maybe_applied:
                self.attempted = self.sent_at
            return request_to(self.node, is_repeated=self.maybe_applied)

        def hedge(spare: Address) -> Request:
            is_repeated = self.maybe_applied if self.is_probed_first else self.is_write
            return request_to(spare, is_repeated=is_repeated)

        race = None
        self.has_loser_in_doubt = False
        if self.may_hedge(method, path, body) or (self.is_probed_first and self.nodes.is_hedging):
            # The duration of a bulk delete says nothing about that of its probe.
            kind = None if self.is_probed_first else kind_of_request(method, path)
            delay = self.nodes.hedging.delay(kind)
            grace = self.nodes.attempt_timeout if self.needs_certainty else max(GRACE_SECONDS_MIN, delay)
            race = Race(self, path, hedge, delay, grace, self.is_probed_first)

        result: Result = yield Attempt(max(0.0, self.seconds_left()), first, self.nodes.leave, race)
        result = confirmed(self.node, result)
        if race:
            result = self.settle(race, kind, path, result)
        if isinstance(result, Response) and result.status < 300 and is_web_page(result):
            raise self.not_from_a_node()
        return self.excused(result)

    def request(self, node: Address, method: str, path: str, headers: Headers, body: bytes, seconds: float) -> Request:
        headers = {"Authorization": self.nodes.credentials.authorization(), **headers}
        request = Request(node, method, path, headers, body, seconds)
        request.needs_new_connection = node.place in self.silent
        return request

    def excused(self, result: Result) -> Result:
        """Turns the refusal of a token into a failure that passes, if the token is just being replaced."""
        if not isinstance(result, Response) or result.status != 401:
            return result
        if self.has_worked:
            self.refused_at = min(self.refused_at, time.monotonic())
        is_passing = self.nodes.credentials.expects_token(self.sent_at, self.refused_at)
        return httpx.ConnectError("401 while the access token was being replaced") if is_passing else result

    def may_hedge(self, method: str, path: str, body: bytes) -> bool:
        is_safe = path.startswith(HEDGED_READS) if method in READS else self.may_overlap
        return self.nodes.is_hedging and is_safe and len(body) <= BODY_BYTES_MAX

    def choose_node(self, race: Race | None) -> None:
        """Chooses the node of the first attempt."""
        nodes = self.nodes
        self.owners = nodes.owners(self.name)
        preferred = [*self.owners, nodes.current]
        if race and nodes.router and not self.owners:
            self.owners = nodes.router.spares()

        for node in [*preferred, *self.owners]:
            if not nodes.hedging.is_avoided(node.place, self.sent_at):
                self.node = node
                return
        self.node = preferred[0]

    def spares(self, race: Race) -> list[Address]:
        hedging = self.nodes.hedging
        now = time.monotonic()
        if not race.is_probed_first and not hedging.admit(self.node.place, race.delay, self.sent_at, now):
            return []

        members = [member for member in self.owners if self.is_spare(member, now)]
        healthy = [member for member in members if not hedging.is_avoided(member.place, now)]
        if healthy and not race.is_probed_first:
            return [healthy[0]]

        others = [endpoint for endpoint in self.nodes.endpoints if self.is_spare(endpoint, now)]
        others.sort(key=lambda endpoint: hedging.standing(endpoint.place).avoided_until)

        # Behind a load balancer, a new connection to the same endpoint can reach another node.
        same = [endpoint for endpoint in self.nodes.endpoints if endpoint.place == self.node.place]
        return list(dict.fromkeys([*healthy, *others, *same, *members]))

    def is_spare(self, node: Address, now: float) -> bool:
        """A node that has failed in this call may have asked for a pause."""
        return node.place != self.node.place and self.not_before.get(node, 0.0) <= now

    def probe(self, node: Address) -> Request:
        seconds = min(self.nodes.attempt_timeout, PROBE_SECONDS_MAX, self.seconds_left())
        probe = probe_of(node, max(seconds, PAUSE_SECONDS_MIN))
        probe.needs_new_connection = node.place == self.node.place or node.place in self.silent
        return probe

    def is_last_resort(self) -> bool:
        return all(endpoint is self.node or endpoint in self.not_before for endpoint in self.nodes.endpoints)

    def on_lost(self, winner: Address) -> None:
        self.nodes.hedging.note_loss(self.node.place, time.monotonic())

        # If the same endpoint has won, only the connection was at fault.
        if winner.place != self.node.place:
            self.nodes.avoid(self.node)

    def on_won(self) -> None:
        self.nodes.hedging.note_win(self.node.place, time.monotonic())

    def judge(self, path: str, request: Request, result: Result) -> Verdict:
        return self.verdict(path, confirmed(request.address, result))

    def verdict(self, path: str, result: Result) -> Verdict:
        return Verdict.of(statuses_of(path, result), is_write=self.is_write)

    def settle(self, race: Race, kind: Hashable, path: str, first: Result) -> Result:
        """Returns the better result of a race, and records its latency."""
        winner = first
        request, ended = race.first, time.monotonic()
        if race.hedge:
            spare = race.hedge.address
            loser = confirmed(spare, race.hedge_result)
            if race.is_probed_first or self.verdict(path, loser) > self.verdict(path, first):
                winner, loser = loser, first
                request, ended = race.hedge, race.hedge_ended_at
                self.node = spare
            elif isinstance(loser, NOT_SENT) and not isinstance(loser, Withdrawn):
                self.nodes.hedging.avoid(spare.place, ended)
            self.has_loser_in_doubt = self.is_write and may_have_done_more(path, loser, winner)
            self.maybe_applied |= self.has_loser_in_doubt

        # Handshakes do not count. After a burst of them, a dead connection would go unnoticed for seconds.
        if kind and request and isinstance(winner, Response) and winner.status not in RETRYABLE:
            self.nodes.hedging.record(kind, ended - max(request.sent_at, self.sent_at))
        return winner

    def candidates(self) -> int:
        return len(self.nodes.endpoints) + len(self.owners)

    def marks(self, own: Mapping[str, str], *, is_repeated: bool) -> Headers:
        """The headers by which a node recognises a repetition. The caller's `own` have precedence."""
        now = time.monotonic()
        age = int((now - self.attempted) * 1000) + 1 if is_repeated else None
        # A series lets the nodes forget a write once it is answered. The caller may repeat one with its own key later.
        series = self.series.header() if self.series and KEY not in own else None
        marks = {KEY: self.idempotency_key, AGE: age, SERIES: series}
        return {**marks, **aged(own, now - self.began)} if own else marks

    def finish(self) -> None:
        """Lets the series go on if the request has had one attempt.

        After several, an owner that is cut off must not learn that the request is over, and forget its attempt.
        """
        series, self.series = self.series, None
        is_settled = not (self.failures or self.has_resent or self.maybe_applied)
        if series and is_settled:
            self.nodes.series.give_back(series)

    def not_from_a_node(self) -> RondoError:
        return RondoError(f"{self.node.url}: the response is not from Rondo", None, self.maybe_applied)

    def fail(self, result: Result) -> float:
        """Turns to the next node, and returns the seconds to wait. Raises if there is no next attempt."""
        if isinstance(result, httpx.PoolTimeout):
            raise Unavailable(str(result), None, self.maybe_applied)
        failure, url = Failure.of(result), self.node.url
        self.maybe_applied |= failure.is_unknown and self.is_write
        if isinstance(result, Response) and FINAL in result.headers:
            self.maybe_applied = False
        if not failure.is_retryable or self.distrusts_all(result):
            self.finish()
            raise replace(failure, is_retryable=False).error(url, self.maybe_applied)
        if isinstance(result, httpx.TimeoutException):
            self.silent.add(self.node.place)
        if "type" in failure.problem:
            self.described = failure, url
        self.postpone(result, failure)
        self.failures += 1
        self.nodes.current = self.readiest([self.nodes.current, *self.nodes.endpoints])
        self.node = self.readiest([self.nodes.current, *self.owners])
        pause = max(0.0, self.not_before.get(self.node, 0.0) - time.monotonic())
        if pause >= self.seconds_left():
            failure, url = self.described or (failure, url)
            raise failure.error(url, self.maybe_applied)
        return pause

    def distrusts_all(self, result: Result) -> bool:
        """One bad certificate is the fault of its node. If all endpoints have one, waiting does not help."""
        if isinstance(self.node, Member):
            return False
        is_bad = isinstance(result, httpx.ConnectError) and "CERTIFICATE_VERIFY" in str(result)
        may_pass = self.nodes.credentials.expects_ca(self.sent_at, has_worked=self.has_worked)
        self.distrusted[self.node.place] = is_bad and not may_pass
        return all(self.distrusted.get(endpoint.place) for endpoint in self.nodes.endpoints)

    def postpone(self, result: Result, failure: Failure) -> None:
        """Puts the present node behind the others. An owner can be an endpoint too."""
        ready_at = time.monotonic() + backoff(self.failures // self.candidates()) + failure.retry_after
        kind = failure.problem.get("type")
        # A member can fail for reasons of routing alone, and then still serve as an endpoint.
        is_of_node = not isinstance(self.node, Member) or isinstance(result, httpx.TimeoutException) or kind
        for node in [*self.nodes.endpoints, *self.owners]:
            if node is self.node or (is_of_node and node.place == self.node.place):
                self.not_before[node] = ready_at
                if isinstance(node, Member) and kind in (None, NOT_READY):
                    node.avoid()

    def readiest(self, nodes: Sequence[Address]) -> Address:
        """The first one that has not failed, or else the one that may be asked first."""
        return min(nodes, key=lambda node: self.not_before.get(node, 0.0))
