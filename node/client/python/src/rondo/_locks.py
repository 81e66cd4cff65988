"""Locks with a lifetime and a fencing number, as plans."""

import contextlib
import math
import os
import socket
import time

from . import _calls as calls
from ._errors import ConditionFailed, Locked, LockLost, RondoError
from ._exchange import Line
from ._nodes import Attempts, Nodes, Plan
from ._queue import Place
from ._values import Version

# The clocks of two nodes can differ by this much, so a lock can seem to expire early.
CLOCK_SECONDS = 2
TTL_SECONDS_MIN = 6
HOLD_SECONDS_MAX = 86_400
FENCES = "fences/"


class Lock:
    """A lock that this client has taken. `fence` is higher than that of every earlier holder."""

    def __init__(self) -> None:
        self.fence = 0
        self._until = 0.0

    @property
    def held(self) -> bool:
        """False once another client can have the lock."""
        return time.monotonic() < self._until


class Holder:
    """Takes, renews and frees a lock."""

    def __init__(self, nodes: Nodes, name: str, ttl: int, hold: float, bucket: str) -> None:
        if ttl < TTL_SECONDS_MIN:
            raise ValueError(f"a lock's ttl must be at least {TTL_SECONDS_MIN} s")
        if not 0 <= hold <= HOLD_SECONDS_MAX:
            raise ValueError(f"a lock's minimum hold time must be between 0 and {HOLD_SECONDS_MAX} s")
        if name.startswith(FENCES):
            raise ValueError(f"a lock name cannot start with {FENCES}, which is reserved for fencing numbers")
        self.nodes, self.name, self.ttl, self.bucket = nodes, name, ttl, bucket
        self.lock, self.version = Lock(), Version(None, None)
        self.interval = (ttl - CLOCK_SECONDS) / 4
        self.process, self.place = os.getpid(), Place(nodes, bucket, name)
        self.hold, self.hold_until = hold, -math.inf
        # A write that may have been carried out without this client knowing its version: its attempts and its ttl.
        self.unanswered: tuple[Attempts, int] | None = None
        self.renewal_error: RondoError | None = None

    def take(self, wait: float) -> Plan[None]:
        deadline = time.monotonic() + wait
        bucket = yield from calls.properties(self.nodes, self.bucket)
        # With a ttl, the fencing numbers would expire and begin again.
        if bucket.get("mode") != "linearizable" or bucket.get("ttl"):
            command = f"rondo bucket set {self.bucket} mode=linearizable"
            raise RondoError(f"for locks, the bucket {self.bucket} must be linearizable ({command}) and have no TTL")
        while True:
            if (yield from self.place.is_first()):
                with contextlib.suppress(ConditionFailed):
                    return (yield from self.attempt())
            if (left := deadline - time.monotonic()) <= 0:
                raise Locked(f"another client holds the lock {self.name!r}, or is waiting for it")
            yield from self.place.join()
            yield min(left, self.place.pause())

    def attempt(self) -> Plan[None]:
        self.version = Version(None, None)
        yield from self.write(self.nodes.timeout, 0)
        self.lock.fence = yield from calls.add(self.nodes, self.bucket, FENCES + self.name, 1, {})
        # If the lock has expired meanwhile, a later holder may have a lower number. Then this fails.
        yield from self.write(self.ttl - CLOCK_SECONDS - self.interval, math.ceil(self.hold))
        self.hold_until = time.monotonic() + self.hold

    def left_to_hold(self) -> int:
        return math.ceil(max(0, self.hold_until - time.monotonic()))

    def write(self, timeout: float, hold: int) -> Plan[None]:
        began, self.unanswered = time.monotonic(), (self.attempts(timeout), max(self.ttl, hold))
        yield from self.send(*self.unanswered)
        self.lock._until = began + self.ttl - CLOCK_SECONDS

    def attempts(self, timeout: float) -> Attempts:
        return Attempts(self.nodes, is_write=True, name=(self.bucket, self.name), timeout=timeout, needs_certainty=True)

    def put(self, ttl: int) -> Line:
        text = f"{socket.gethostname()} {self.lock.fence}"
        return calls.put(self.bucket, self.name, text, {"if_unchanged": self.version, "ttl": ttl})

    def send(self, attempts: Attempts, ttl: int) -> Plan[None]:
        try:
            self.version = yield from calls.write(self.nodes, self.put(ttl), attempts)
        except RondoError as error:
            if isinstance(error, ConditionFailed) or not error.maybe_applied:
                self.unanswered = None
            raise
        self.unanswered = None

    def renew(self) -> Plan[None]:
        try:
            if self.lock.held:
                yield from self.write(self.lock._until - time.monotonic(), self.left_to_hold())
        except RondoError as error:
            self.lock._until, self.renewal_error = 0.0, error

    def check(self) -> None:
        if not self.lock.held:
            cause = f": {self.renewal_error}" if self.renewal_error else ""
            raise LockLost(f"the lock {self.name!r} could not be renewed{cause}") from self.renewal_error

    def free(self) -> Plan[None]:
        """Frees the lock, wherever `take` or `renew` was interrupted."""
        self.lock._until = 0.0
        # A forked child leaves the block too, but the lock is its parent's.
        if os.getpid() != self.process:
            return
        timeout = min(self.ttl, self.nodes.timeout)
        # A repetition tells the version, and keeps an attempt that is still on its way from taking the lock later.
        if self.unanswered and (attempts := self.unanswered[0]).attempted:
            attempts.maybe_applied, attempts.deadline = True, time.monotonic() + timeout
            with contextlib.suppress(RondoError):
                yield from self.send(*self.unanswered)
        if self.version.etag:
            left = self.left_to_hold()
            line = self.put(left) if left else calls.delete(self.bucket, self.name, {"if_unchanged": self.version})
            # A lock that cannot be deleted expires.
            with contextlib.suppress(RondoError):
                yield from calls.write(self.nodes, line, self.attempts(timeout))
        yield from self.place.leave()
