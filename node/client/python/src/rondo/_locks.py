"""Locks with a lifetime and a fencing number, as plans."""

import contextlib
import os
import socket
import time

from . import _calls as calls
from ._errors import ConditionFailed, Locked, LockLost, RondoError
from ._nodes import Attempts, Nodes, Plan, backoff
from ._values import Version

# The clocks of two nodes can differ by this much, so a lock can seem to expire early.
CLOCK_SECONDS = 2
TTL_SECONDS_MIN = 6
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

    def __init__(self, nodes: Nodes, name: str, ttl: int, bucket: str) -> None:
        if ttl < TTL_SECONDS_MIN:
            raise ValueError(f"the ttl of a lock is at least {TTL_SECONDS_MIN} s")
        if name.startswith(FENCES):
            raise ValueError(f"the name of a lock cannot begin with {FENCES}, where the fencing numbers are")
        self.nodes, self.name, self.ttl, self.bucket = nodes, name, ttl, bucket
        self.lock, self.version = Lock(), Version(None, None)
        self.interval = (ttl - CLOCK_SECONDS) / 4
        self.process = os.getpid()
        # The attempts of a write that may have been carried out without this client knowing its version.
        self.unanswered: Attempts | None = None

    def take(self, wait: float) -> Plan[None]:
        deadline, failures = time.monotonic() + wait, 0
        bucket = (yield from self.nodes.send("GET", f"/v1/buckets/{calls.escaped(self.bucket)}")).json()
        # With a ttl, the fencing numbers would expire and begin again.
        if bucket.get("mode") != "linearizable" or bucket.get("ttl"):
            command = f"rondo bucket set {self.bucket} mode=linearizable"
            raise RondoError(f"a lock needs the bucket {self.bucket} to be linearizable ({command}) and without a ttl")
        while True:
            with contextlib.suppress(ConditionFailed):
                self.version = Version(None, None)
                yield from self.write(self.nodes.timeout)
                self.lock.fence = yield from calls.add(self.nodes, self.bucket, FENCES + self.name, 1, {})
                # If the lock has expired meanwhile, a later holder may have a lower number. Then this fails.
                return (yield from self.write(self.ttl - CLOCK_SECONDS - self.interval))
            if (left := deadline - time.monotonic()) <= 0:
                raise Locked(f"another client has the lock {self.name!r}")
            yield min(left, backoff(failures))
            failures += 1

    def write(self, timeout: float) -> Plan[None]:
        began, self.unanswered = time.monotonic(), Attempts(self.nodes, "POST", timeout)
        yield from self.send(self.unanswered)
        self.lock._until = began + self.ttl - CLOCK_SECONDS

    def send(self, attempts: Attempts) -> Plan[None]:
        text = f"{socket.gethostname()} {self.lock.fence}"
        line = calls.put(self.bucket, self.name, text, {"if_unchanged": self.version, "ttl": self.ttl})
        try:
            self.version = yield from calls.write(self.nodes, line, attempts)
        except RondoError as error:
            if isinstance(error, ConditionFailed) or not error.maybe_applied:
                self.unanswered = None
            raise
        self.unanswered = None

    def renew(self) -> Plan[None]:
        try:
            if self.lock.held:
                yield from self.write(self.lock._until - time.monotonic())
        except RondoError:
            self.lock._until = 0.0

    def check(self) -> None:
        if not self.lock.held:
            raise LockLost(f"the lock {self.name!r} could not be renewed")

    def free(self) -> Plan[None]:
        """Frees the lock, wherever `take` or `renew` was interrupted."""
        self.lock._until = 0.0
        # A forked child leaves the block too, but the lock is its parent's.
        if os.getpid() != self.process:
            return
        timeout = min(self.ttl, self.nodes.timeout)
        # A repetition tells the version, and keeps an attempt that is still on its way from taking the lock later.
        if (attempts := self.unanswered) and attempts.attempted:
            attempts.maybe_applied, attempts.deadline = True, time.monotonic() + timeout
            with contextlib.suppress(RondoError):
                yield from self.send(attempts)
        if self.version.etag:
            line = calls.delete(self.bucket, self.name, {"if_unchanged": self.version})
            # A lock that cannot be deleted expires.
            with contextlib.suppress(RondoError):
                yield from calls.write(self.nodes, line, Attempts(self.nodes, "POST", timeout))
