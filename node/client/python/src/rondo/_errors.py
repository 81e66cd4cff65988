"""What calls raise."""

from typing import Any


class RondoError(Exception):
    """A call has failed. `problem` is the node's description (RFC 9457), if there is one.

    `maybe_applied` is true if a write may have happened nevertheless.
    """

    def __init__(self, message: str, problem: dict[str, Any] | None = None, maybe_applied: bool = False) -> None:
        super().__init__(message + ("; the write may have been applied" if maybe_applied else ""))
        self.problem = problem or {}
        self.maybe_applied = maybe_applied


class Unavailable(RondoError):
    """No node has carried out the request in time."""


class ConditionFailed(RondoError):
    """The key is not in the state that the write has asked for."""


class Conflict(RondoError):
    """The key has several values, where one was asked for."""


class SkippedKeys(UserWarning):
    """A query can miss keys, because they exceed a limit of its index. `count` is their number."""

    def __init__(self, message: str, count: int = 0) -> None:
        super().__init__(message)
        self.count = count


class Locked(RondoError):
    """Another client has the lock."""


class LockLost(RondoError):
    """The lock could not be renewed, so another client may have had it meanwhile."""
