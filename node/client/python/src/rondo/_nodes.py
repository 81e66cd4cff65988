"""Failover and retries, without I/O. A plan yields requests and pauses, and each of the two clients carries them out."""

import contextlib
import json
import os
import random
import ssl
import time
import uuid
from collections.abc import Awaitable, Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, TypedDict, TypeVar

import httpx

from ._errors import ConditionFailed, RondoError, Unavailable
from ._idempotency import AGE, KEY, SERIES, aged, marks_among
from ._series import IdleSeries
from ._values import Version

PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.02, 2.0
READS = ("GET", "HEAD")
RETRYABLE = {408, 429, 500, 502, 503, 504, 507}
FORGOTTEN = "urn:rondo:problem:outcome-forgotten"
FAILED_CONDITIONS = {f"urn:rondo:problem:{name}" for name in ("out-of-bounds", "patch-failed")}
# From this cluster version on, nodes refuse a repetition that could count twice. Below it, they refuse the header.
MIN_VERSION, RECEIPTS_VERSION = "Rondo-Min-Version", 8
# After such a refusal, the client does without receipts for this long.
WITHOUT_RECEIPTS_SECONDS = 60
NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout)


class Settings(TypedDict, total=False):
    token: str
    ca_file: str
    timeout: float
    attempt_timeout: float


@dataclass(frozen=True)
class Reply:
    """The response to a request."""

    status: int
    headers: httpx.Headers
    body: bytes

    def json(self) -> dict[str, Any]:
        """The body if it is a JSON object. A proxy's error page is none."""
        try:
            parsed = json.loads(self.body)
        except ValueError:
            return {}
        return parsed if isinstance(parsed, dict) else {}


def version_of(reply: Reply) -> Version:
    etag = reply.headers.get("ETag", "").removeprefix("W/").strip('"')
    return Version(etag or None, reply.headers.get("Rondo-Context"))


def is_web_page(headers: httpx.Headers) -> bool:
    """True for a page that is no stored value, such as the login form of a proxy."""
    return headers.get("Content-Type", "").startswith("text/html") and "Rondo-Context" not in headers


@dataclass(frozen=True)
class Attempt:
    """A request that may `wait` some seconds for a connection. It is built afterwards, so its node and age are fresh."""

    wait: float
    request: Callable[[], httpx.Request]


T = TypeVar("T")
Headers = Mapping[str, str | int | None]
Result = Reply | httpx.TransportError | None
# An attempt gets its `Result`, a pause nothing, and an awaitable its value.
Plan = Generator[Attempt | float | Awaitable[object], Any, T]


def backoff(failures: int) -> float:
    return random.uniform(0.5, 1) * min(PAUSE_SECONDS_MAX, PAUSE_SECONDS_MIN * 2.0 ** min(failures, 16))


def check_names(options: Mapping[str, object], allowed: Any) -> None:
    """Refuses keyword arguments that the `TypedDict` does not have. Python itself does not."""
    if unknown := options.keys() - allowed.__optional_keys__:
        raise TypeError(f"unknown arguments: {', '.join(sorted(unknown))}")


def url_of(endpoint: str) -> str:
    """Reads an address as the command line does, because both take `RONDO_ENDPOINT`."""
    text = (endpoint if "://" in endpoint else f"http://{endpoint}").rstrip("/")
    with contextlib.suppress(httpx.InvalidURL):
        url = httpx.URL(text)
        if url.scheme in ("http", "https") and url.host and (url.port or 0) < 1 << 16:
            return text
    raise ValueError(f"an endpoint is HOST:PORT, or a URL with http:// or https://: {endpoint!r}")


def token_of_environment() -> str:
    file = os.environ.get("RONDO_TOKEN_FILE")
    return Path(file).expanduser().read_text("utf-8-sig") if file else os.environ.get("RONDO_TOKEN", "")


class Nodes:
    """The endpoints of a cluster. Requests go to one until it fails."""

    def __init__(self, endpoints: str | Sequence[str] | None, settings: Settings) -> None:
        check_names(settings, Settings)
        if endpoints is None:
            endpoints = os.environ.get("RONDO_ENDPOINT") or "http://127.0.0.1:7700"
        listed = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self.urls = [url_of(endpoint.strip()) for endpoint in listed if endpoint.strip()]
        if not self.urls:
            raise ValueError("there is no endpoint")
        self.current = 0
        self.series = IdleSeries()
        self.lacks_receipts_until = 0.0
        self.timeout = settings.get("timeout", 30.0)
        self.attempt_timeout = settings.get("attempt_timeout", 6.0)
        self.tls = ssl.create_default_context(cafile=settings.get("ca_file") or os.environ.get("RONDO_CA_FILE") or None)
        # Python 3.13 would refuse certificates without key identifiers, which nodes and curl accept.
        self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.token = (settings["token"] if "token" in settings else token_of_environment()).strip()
        # The error of httpx would show the token.
        if not (self.token.isascii() and self.token.isprintable()):
            raise ValueError("the access token has characters other than visible ASCII")

    def send(self, method: str, path: str, headers: Headers | None = None, body: bytes = b"") -> Plan[Reply]:
        """Repeats a request until a node has decided on it. Raises `RondoError` for all but a success."""
        return Attempts(self, method).send(path, headers or {}, body)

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
        if not isinstance(result, Reply):
            is_valid = not isinstance(result, httpx.LocalProtocolError)
            return Failure(repr(result), {}, not isinstance(result, NOT_SENT), is_valid)
        problem = {"context": result.headers.get("Rondo-Context"), **result.json(), "status": result.status}
        problem.setdefault("etag", version_of(result).etag)
        cause = f"{result.status} {problem.get('detail', httpx.codes.get_reason_phrase(result.status))}"
        is_unknown = problem.get("outcome", "unknown" if result.status >= 500 else None) == "unknown"
        is_retryable = result.status in RETRYABLE and problem.get("type") != FORGOTTEN
        # The line of a batch has no headers.
        asked = result.headers.get("Retry-After", "")
        retry_after = int(asked) if asked.isdecimal() else 1 if result.status == 429 else 0
        return Failure(cause, problem, is_unknown, is_retryable, retry_after)

    def error(self, url: str, maybe_applied: bool) -> RondoError:
        is_condition = self.problem.get("status") == 412 or self.problem.get("type") in FAILED_CONDITIONS
        final = ConditionFailed if is_condition else RondoError
        return (Unavailable if self.is_retryable else final)(f"{url}: {self.cause}", self.problem, maybe_applied)


class Attempts:
    """The attempts of one request."""

    def __init__(self, nodes: Nodes, method: str, timeout: float | None = None, headers: Headers | None = None) -> None:
        """Each attempt gets the `headers`."""
        self.nodes, self.method, self.headers, self.began = nodes, method, headers or {}, time.monotonic()
        self.deadline = self.began + (nodes.timeout if timeout is None else timeout)
        self.node, self.failures, self.maybe_applied = nodes.current, 0, False
        self.not_before = [0.0] * len(nodes.urls)
        self.is_distrusted = [False] * len(nodes.urls)
        self.idempotency_key = None if method in READS else uuid.uuid4().hex
        self.series = None if method in READS else nodes.series.take()
        # When the first attempt began that may have been carried out.
        self.attempted = 0.0
        # The last failure that a node has described, with its address. It says more than the silence of another node.
        self.described: tuple[Failure, str] | None = None

    def seconds_left(self) -> float:
        return self.deadline - time.monotonic()

    def send(self, path: str, headers: Headers, body: bytes = b"", repeats: str = "") -> Plan[Reply]:
        """Makes attempts until one succeeds. `repeats` is appended to the path once one may have been carried out."""
        while True:
            result = yield from self.make(path + repeats if self.maybe_applied else path, headers, body)
            if isinstance(result, Reply) and result.status < 300:
                self.finish()
                return result
            yield self.fail(result)

    def make(self, path: str, headers: Headers, body: bytes) -> Plan[Result]:
        """Makes the next attempt."""

        def request() -> httpx.Request:
            if not self.failures:
                self.node = self.nodes.current
            if not self.maybe_applied:
                self.attempted = time.monotonic()
            given = {**self.headers, **headers}
            # A node that hangs must leave time for another one.
            seconds = min(self.nodes.attempt_timeout, self.seconds_left() / min(2, len(self.nodes.urls)))
            return self.request(
                path, {**given, **self.marks(marks_among(given))}, body, max(seconds, PAUSE_SECONDS_MIN)
            )

        result: Result = yield Attempt(max(0.0, self.seconds_left()), request)
        if isinstance(result, Reply) and result.status < 300 and is_web_page(result.headers):
            raise self.not_from_a_node()
        return result

    def marks(self, own: Mapping[str, str]) -> Headers:
        """The headers by which a node recognises a repetition. The caller's `own` have precedence."""
        now = time.monotonic()
        age = int((now - self.attempted) * 1000) + 1 if self.maybe_applied else None
        # A series lets the nodes forget a write once it is answered. The caller may repeat one with its own key later.
        series = self.series.header() if self.series and KEY not in own else None
        return {KEY: self.idempotency_key, AGE: age, SERIES: series, **aged(own, now - self.began)}

    def request(self, path: str, headers: Headers, body: bytes, seconds: float) -> httpx.Request:
        headers = {"Authorization": f"Bearer {self.nodes.token}" if self.nodes.token else None, **headers}
        # A stored header need be neither ASCII nor UTF-8.
        given = {name: str(value) for name, value in headers.items() if value is not None}
        sent = {name.encode(): text.encode(errors="surrogateescape") for name, text in given.items()}
        url, extensions = self.nodes.urls[self.node] + path, {"timeout": httpx.Timeout(seconds).as_dict()}
        return httpx.Request(self.method, url, headers=sent, content=body, extensions=extensions)

    def finish(self) -> None:
        """Lets the series go on if the request has had one attempt.

        After several, an owner that is cut off must not learn that the request is over, and forget its attempt.
        """
        series, self.series = self.series, None
        if series and not self.failures and not self.maybe_applied:
            self.nodes.series.give_back(series)

    def not_from_a_node(self) -> RondoError:
        return RondoError(f"{self.nodes.urls[self.node]}: the response is not from Rondo", None, self.maybe_applied)

    def fail(self, result: Result) -> float:
        """Turns to the next node, and returns the seconds to wait. Raises if there is no next attempt."""
        if isinstance(result, httpx.PoolTimeout):
            raise Unavailable(str(result), None, self.maybe_applied)
        failure, url = Failure.of(result), self.nodes.urls[self.node]
        self.maybe_applied |= failure.is_unknown and self.method not in READS
        # One bad certificate is the fault of its node. If all are bad, waiting does not help.
        self.is_distrusted[self.node] = isinstance(result, httpx.ConnectError) and "CERTIFICATE_VERIFY" in failure.cause
        if not failure.is_retryable or all(self.is_distrusted):
            self.finish()
            raise replace(failure, is_retryable=False).error(url, self.maybe_applied)
        if "type" in failure.problem:
            self.described = failure, url
        pause = backoff(self.failures // len(self.not_before)) + failure.retry_after
        self.failures += 1
        self.not_before[self.node] = time.monotonic() + pause
        self.node = self.nodes.current = self.not_before.index(min(self.not_before))
        pause = max(0.0, self.not_before[self.node] - time.monotonic())
        if pause >= self.seconds_left():
            failure, url = self.described or (failure, url)
            raise failure.error(url, self.maybe_applied)
        return pause
