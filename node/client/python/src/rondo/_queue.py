"""The order in which waiters get a lock, as plans. `lock/queue.rs` of the Rust client explains the rules."""

import contextlib
import math
import socket
import time
import uuid

from . import _calls as calls
from ._errors import ConditionFailed, RondoError, Unavailable
from ._nodes import Attempts, Nodes, Plan
from ._values import Entry

QUEUES, SIGNS = "fences/fences/queues/", "fences/fences/waiters/"
SIGN_SECONDS, RENEW_SECONDS, QUEUE_SECONDS = 5, 1, 7 * 86_400
WAITERS_MAX = 1_000
PAUSE_SECONDS_MIN, PAUSE_SECONDS_MAX = 0.01, 0.5


class Place:
    """One client's place in the queue of a lock."""

    def __init__(self, nodes: Nodes, bucket: str, name: str) -> None:
        self.nodes, self.bucket, self.name, self.id = nodes, bucket, name, uuid.uuid4().hex
        self.is_waiting, self.renewed = False, -math.inf
        # The lock when this client first found it free, but reserved for another.
        self.seen_free: Entry | None = None
        # The number of waiters before this one, and when that has last changed.
        self.ahead, self.moved = 0, time.monotonic()

    def is_first(self) -> Plan[bool]:
        """Whether no living waiter stands before this client."""
        try:
            ahead = yield from self.advance()
        except Unavailable:
            raise
        except RondoError:
            # A lock also works if its queue is refused, as for a name near the limit of keys.
            ahead = 0
        if ahead != self.ahead:
            self.ahead, self.moved = ahead, time.monotonic()
        return ahead == 0

    def join(self) -> Plan[None]:
        """Begins to wait after a failed attempt, once the lock is seen in use."""
        self.is_waiting |= self.ahead == 0
        if not self.is_waiting:
            lock = yield from calls.get(self.nodes, self.bucket, self.name)
            if self.seen_free is None:
                self.seen_free = lock
            self.is_waiting = bool(lock) or lock != self.seen_free

    def pause(self) -> float:
        """The time until the next look. It is short near the head of a queue that moves."""
        return min(max((time.monotonic() - self.moved) / 8, PAUSE_SECONDS_MIN * (self.ahead + 1)), PAUSE_SECONDS_MAX)

    def leave(self) -> Plan[None]:
        """Gives up the place. If that fails, its sign expires."""
        if self.is_waiting:
            self.is_waiting = False
            attempts = Attempts(self.nodes, "POST", min(SIGN_SECONDS, self.nodes.timeout))
            with contextlib.suppress(RondoError):
                yield from calls.write(self.nodes, calls.delete(self.bucket, SIGNS + self.id, {}), attempts)
                yield from self.advance()

    def advance(self) -> Plan[int]:
        """Brings the queue up to date, and returns the number of waiters before this client."""
        nodes, bucket, key, now = self.nodes, self.bucket, QUEUES + self.name, time.monotonic()
        # The sign comes first, because an id without one is removed.
        if self.is_waiting and now >= self.renewed + RENEW_SECONDS:
            sign = calls.put(bucket, SIGNS + self.id, socket.gethostname(), {"ttl": SIGN_SECONDS})
            yield from calls.write(nodes, sign)
            self.renewed = now
        stored = yield from calls.get(nodes, bucket, key)
        old = stored.value.data.decode(errors="replace").splitlines()[:WAITERS_MAX] if stored else []
        ahead = own = old.index(self.id) if self.id in old else len(old)
        while ahead and not (yield from calls.get(nodes, bucket, SIGNS + old[ahead - 1])):
            ahead -= 1
        new = old[:ahead] + ([self.id] if self.is_waiting and ahead < WAITERS_MAX else []) + old[own + 1 :]
        if new != old:
            put = calls.put(bucket, key, "\n".join(new), {"if_unchanged": stored, "ttl": QUEUE_SECONDS})
            # If another waiter has written first, the next look makes up for it.
            with contextlib.suppress(ConditionFailed):
                yield from calls.write(nodes, put if new else calls.delete(bucket, key, {"if_unchanged": stored}))
        return ahead
