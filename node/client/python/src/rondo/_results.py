"""What the result of one attempt means."""

from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any

import httpx

from ._errors import ConditionFailed, RondoError, Unavailable
from ._http import RETRYABLE, Address, Response
from ._lines import object_in
from ._routing import Member
from ._values import Version

Result = Response | httpx.TransportError | None

BATCH = "/v1/batch"
FINAL = "idempotency-final"
FORGOTTEN = "urn:rondo:problem:outcome-forgotten"
FAILED_CONDITIONS = {f"urn:rondo:problem:{name}" for name in ("out-of-bounds", "patch-failed")}
NOT_SENT = (httpx.ConnectError, httpx.ConnectTimeout, httpx.PoolTimeout, httpx.LocalProtocolError)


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


def is_final_rejection(path: str, result: Result) -> bool:
    """Whether a node says that no attempt of the request was applied, and that none will be."""
    if not isinstance(result, Response):
        return False
    if path != BATCH or result.status >= 300:
        return FINAL in result.headers
    return all(object_in(line).get("final") is True for line in result.body.strip().split(b"\n"))


def may_have_done_more(path: str, loser: Result, winner: Result) -> bool:
    """Whether the loser of a race may have written something that the winner does not report."""
    if isinstance(loser, Response) and loser.status < 300:
        return statuses_of(path, loser) != statuses_of(path, winner)
    return Failure.of(loser).is_unknown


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
