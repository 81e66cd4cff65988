"""Failover and retries, without I/O. A plan yields requests and pauses, and each of the two clients carries them out."""

import math
import os
import random
import secrets
import time
from collections.abc import Awaitable, Callable, Generator, Hashable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypedDict, TypeVar

import httpx

from ._credentials import Credentials
from ._errors import ConditionFailed, RondoError, Unavailable
from ._hedging import BODY_BYTES_MAX, GRACE_SECONDS_MIN, HEDGED_READS, Hedging, Race, Result, Verdict, kind_of_request
from ._http import RETRYABLE, Address, Headers, Request, Response
from ._idempotency import AGE, KEY, SERIES, aged, marks_among
from ._lines import object_in
from ._routing import Member, Name, Router
from ._series import IdleSeries
from ._values import Version

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.02, 2.0
READS = ("GET", "HEAD")
BATCH = "/v1/batch"
FORGOTTEN = "urn:rondo:problem:outcome-forgotten"
NOT_READY = "urn:rondo:problem:not-ready"
FAILED_CONDITIONS = {f"urn:rondo:problem:{name}" for name in ("out-of-bounds", "patch-failed")}
# From this cluster version on, nodes refuse a repetition that could count twice. Below it, they refuse the header.
MIN_VERSION, RECEIPTS_VERSION = "Rondo-Min-Version", 8
# After such a refusal, the client does without receipts for this long.
WITHOUT_RECEIPTS_SECONDS = 60
# From this cluster version on, nodes mark the answer to a retry as replayed.
REPLAYS_VERSION = 10
NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.LocalProtocolError)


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


def version_of(response: Response) -> Version:
    etag = response.headers.get("etag", "").removeprefix("W/").strip('"')
    return Version(etag or None, response.headers.get("rondo-context"))


def is_web_page(response: Response) -> bool:
    """True for a page that is no stored value, such as the login form of a proxy."""
    return "rondo-context" not in response.headers and response.headers.get("content-type", "").startswith("text/html")


def confirmed(node: Address, result: Result) -> Result:
    """Turns what only routing can cause into a failure that passes, so that an endpoint decides."""
    if not isinstance(node, Member) or not isinstance(result, Response):
        return result
    # A member can learn of a new access token later than an endpoint.
    if node.is_confirmed_by(result) and result.status != 401:
        return result
    kind = httpx.ConnectError if 400 <= result.status < 500 else httpx.RemoteProtocolError
    return kind(f"{result.status} is not a response from a member")


def statuses_of(path: str, result: Result) -> list[int]:
    """The status of a node's response, or that of each line of a batch."""
    if not isinstance(result, Response) or is_web_page(result):
        return []
    if path != BATCH or result.status >= 300:
        return [result.status]
    statuses = (object_in(line).get("status") for line in result.body.splitlines())
    return [status if isinstance(status, int) else 502 for status in statuses]


def may_have_done_more(path: str, loser: Result, winner: Result) -> bool:
    """Whether the loser of a race may have written something that the winner does not report."""
    if isinstance(loser, Response) and loser.status < 300:
        return statuses_of(path, loser) != statuses_of(path, winner)
    return Failure.of(loser).is_unknown


@dataclass(frozen=True)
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

    def request(self, node: Address, method: str, path: str, headers: Headers, body: bytes, seconds: float) -> Request:
        headers = {"Authorization": self.credentials.authorization(), **headers}
        return Request(node, method, path, headers, body, seconds)

    def are_several(self) -> bool:
        return len(self.endpoints) > 1 or bool(self.router and self.router.table)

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


@dataclass(frozen=True)
class Failure:
    """What a failed attempt means for its request."""

    cause: str
    problem: dict[str, Any]
    is_unknown: bool
    is_retryable: bool
    retry_after: int = 0

    @staticmethod
    def of(result: Result) -> "Failure":
        if not isinstance(result, Response):
            is_valid = not isinstance(result, httpx.LocalProtocolError)
            return Failure(repr(result), {}, not isinstance(result, NOT_SENT), is_valid)
        problem = {"context": result.headers.get("rondo-context"), **result.json(), "status": result.status}
        problem.setdefault("etag", version_of(result).etag)
        cause = f"{result.status} {problem.get('detail', httpx.codes.get_reason_phrase(result.status))}"
        is_unknown = problem.get("outcome", "unknown" if result.status >= 500 else None) == "unknown"
        is_retryable = result.status in RETRYABLE and problem.get("type") != FORGOTTEN
        # The line of a batch has no headers.
        asked = result.headers.get("retry-after", "")
        retry_after = int(asked) if asked.isdecimal() else 1 if result.status == 429 else 0
        return Failure(cause, problem, is_unknown, is_retryable, retry_after)

    def error(self, url: str, maybe_applied: bool) -> RondoError:
        is_condition = self.problem.get("status") == 412 or self.problem.get("type") in FAILED_CONDITIONS
        final = ConditionFailed if is_condition else RondoError
        return (Unavailable if self.is_retryable else final)(f"{url}: {self.cause}", self.problem, maybe_applied)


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
        # For the place of each endpoint, whether its last failure was a bad certificate.
        self.distrusted: dict[object, bool] = {}
        self.idempotency_key = secrets.token_hex(16) if self.is_write else None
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
            return self.nodes.request(node, method, path, given, body, max(seconds, PAUSE_SECONDS_MIN))

        def first() -> Request:
            self.sent_at = time.monotonic()
            if not self.failures:
                self.choose_node(race)
            if not self.maybe_applied:
                self.attempted = self.sent_at
            return request_to(self.node, is_repeated=self.maybe_applied)

        def hedge() -> Request | None:
            if not (spare := self.admit_hedge(delay)):
                return None
            return request_to(spare, is_repeated=self.is_write)

        race = None
        self.has_loser_in_doubt = False
        if self.may_hedge(method, path, body):
            kind = kind_of_request(method, path)
            delay = self.nodes.hedging.delay(kind)
            grace = self.nodes.attempt_timeout if self.needs_certainty else max(GRACE_SECONDS_MIN, delay)
            race = Race(delay, grace, hedge, partial(self.judge, path), lambda: self.nodes.avoid(self.node))
        result: Result = yield Attempt(max(0.0, self.seconds_left()), first, self.nodes.leave, race)
        result = confirmed(self.node, result)
        if race:
            result = self.settle(race, kind, path, result)
        if isinstance(result, Response) and result.status < 300 and is_web_page(result):
            raise self.not_from_a_node()
        return self.excused(result)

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
        return self.nodes.is_hedging and self.nodes.are_several() and is_safe and len(body) <= BODY_BYTES_MAX

    def choose_node(self, race: Race | None) -> None:
        """Chooses the node of the first attempt."""
        nodes = self.nodes
        self.owners = nodes.owners(self.name)
        preferred = [*self.owners, nodes.current]
        if race and nodes.router and not self.owners:
            self.owners = nodes.router.spares()
        healthy = (
            node for node in [*preferred, *self.owners] if not nodes.hedging.is_avoided(node.place, self.sent_at)
        )
        self.node = next(healthy, preferred[0])

    def admit_hedge(self, delay: float) -> Address | None:
        """The node for a hedge, if one is allowed now."""
        hedging = self.nodes.hedging
        now = time.monotonic()
        # An endpoint can be another name of a member, or a proxy for it. Two members are certainly two nodes.
        alike = self.owners if isinstance(self.node, Member) else self.nodes.endpoints
        untried = [node for node in [*alike, *self.nodes.endpoints, *self.owners] if node not in self.not_before]
        others = [node for node in untried if node.place != self.node.place]
        spare = min(others, key=lambda node: hedging.standing(node.place).avoided_until, default=None)
        return spare if spare and hedging.admit(self.node.place, spare.place, delay, self.sent_at, now) else None

    def judge(self, path: str, request: Request, result: Result) -> Verdict:
        return self.verdict(path, confirmed(request.address, result))

    def verdict(self, path: str, result: Result) -> Verdict:
        return Verdict.of(statuses_of(path, result), is_write=self.is_write)

    def settle(self, race: Race, kind: Hashable, path: str, first: Result) -> Result:
        """Returns the better result of a race, and records its latency."""
        winner = first
        began, ended = self.sent_at, time.monotonic()
        if race.hedge:
            spare = race.hedge.address
            loser = confirmed(spare, race.hedge_result)
            if self.verdict(path, loser) > self.verdict(path, first):
                winner, loser = loser, first
                began, ended = race.hedged_at, race.hedge_ended_at
                self.node = spare
            elif isinstance(loser, NOT_SENT):
                self.nodes.hedging.avoid(spare.place, ended)
            self.has_loser_in_doubt = self.is_write and may_have_done_more(path, loser, winner)
            self.maybe_applied |= self.has_loser_in_doubt
        if isinstance(winner, Response) and winner.status not in RETRYABLE:
            self.nodes.hedging.record(kind, self.node.place, began, ended)
        return winner

    def candidates(self) -> int:
        return len(self.nodes.endpoints) + len(self.owners)

    def marks(self, own: Mapping[str, str], *, is_repeated: bool) -> Headers:
        """The headers by which a node recognises a repetition. The caller's `own` have precedence."""
        now = time.monotonic()
        age = int((now - self.attempted) * 1000) + 1 if is_repeated else None
        # A series lets the nodes forget a write once it is answered. The caller may repeat one with its own key later.
        series = self.series.header() if self.series and KEY not in own else None
        return {KEY: self.idempotency_key, AGE: age, SERIES: series, **aged(own, now - self.began)}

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
        if not failure.is_retryable or self.distrusts_all(result):
            self.finish()
            raise replace(failure, is_retryable=False).error(url, self.maybe_applied)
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
