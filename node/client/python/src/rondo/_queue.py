"""The order in which waiters get a lock, as plans. `lock/queue.rs` of the Rust client explains the rules."""

import contextlib
import math
import socket
import time
import uuid
from functools import partial

from . import _calls as calls
from ._batch import Batch, BatchFailed, carry_out
from ._errors import ConditionFailed, RondoError, Unavailable
from ._exchange import Line
from ._nodes import Attempts, Nodes, Plan
from ._values import Entry

QUEUES, TICKETS, SIGNS = "fences/fences/queues/", "fences/fences/ticket/", "fences/fences/waiters/"
SIGN_SECONDS, RENEW_SECONDS, QUEUE_SECONDS = 5, 1, 7 * 86_400
WAITERS_MAX, DISCARDS_MAX = 1_000, 100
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
        if self.is_waiting or (self.ahead and not (yield from self.sees_lock_in_use())):
            return
        self.is_waiting = True
        # The sign comes first, because an id without one is removed. The next look makes up for a failure.
        with contextlib.suppress(RondoError):
            yield from self.renew_sign()
            if self.ahead < WAITERS_MAX:
                yield from self.draw()

    def sees_lock_in_use(self) -> Plan[bool]:
        lock = yield from calls.get(self.nodes, self.bucket, self.name)
        if self.seen_free is None:
            self.seen_free = lock
        return bool(lock) or lock != self.seen_free

    def pause(self) -> float:
        """The time until the next look. It is short near the head of a queue that moves."""
        return min(max((time.monotonic() - self.moved) / 8, PAUSE_SECONDS_MIN * (self.ahead + 1)), PAUSE_SECONDS_MAX)

    def leave(self) -> Plan[None]:
        """Gives up the place. If that fails, its sign expires."""
        if self.is_waiting:
            self.is_waiting = False
            line, timeout = calls.delete(self.bucket, SIGNS + self.id, {}), min(SIGN_SECONDS, self.nodes.timeout)
            attempts = Attempts(self.nodes, is_write=True, name=line.name, timeout=timeout)
            with contextlib.suppress(RondoError):
                yield from calls.write(self.nodes, line, attempts)
                yield from self.advance()

    def advance(self) -> Plan[int]:
        """Brings the queue up to date, and returns the number of waiters before this client."""
        yield from self.renew_sign()
        stored, drawn = yield from self.read()
        queued = stored.value.data.decode(errors="replace").splitlines()[:WAITERS_MAX] if stored else []
        known = set(queued)
        order = queued + list(dict.fromkeys(id for id in tickets_in(drawn) if id not in known))
        ahead = own = order.index(self.id) if self.id in order else len(order)
        while ahead and not (yield from calls.get(self.nodes, self.bucket, SIGNS + order[ahead - 1])):
            ahead -= 1
        has_place = self.is_waiting and ahead < WAITERS_MAX
        if has_place and self.id not in order:
            yield from self.draw()
        # The tickets go first, because one that is left would get into the queue again.
        yield from self.discard(drawn, order[ahead : own if has_place else own + 1])
        new = (order[:ahead] + ([self.id] if has_place else []) + queued[own + 1 :])[:WAITERS_MAX]
        if new != queued:
            key = QUEUES + self.name
            put = calls.put(self.bucket, key, "\n".join(new), {"if_unchanged": stored, "ttl": QUEUE_SECONDS})
            # If another waiter has written first, the next look makes up for it.
            with contextlib.suppress(ConditionFailed):
                yield from self.write(put if new else calls.delete(self.bucket, key, {"if_unchanged": stored}))
        return ahead

    def renew_sign(self) -> Plan[None]:
        now = time.monotonic()
        if self.is_waiting and now >= self.renewed + RENEW_SECONDS:
            yield from self.write(calls.put(self.bucket, SIGNS + self.id, socket.gethostname(), {"ttl": SIGN_SECONDS}))
            self.renewed = now

    def read(self) -> Plan[list[Entry]]:
        """Returns the queue and the tickets."""
        batch = Batch().get(self.bucket, QUEUES + self.name).get(self.bucket, TICKETS + self.name)
        try:
            return (yield from carry_out(self.nodes, batch, {}))
        except BatchFailed as failed:
            raise next(result for result in failed.results if isinstance(result, RondoError)) from None

    def draw(self) -> Plan[None]:
        """Appends the id to the tickets. If that fails, the client gets its place in the queue alone."""
        key, steps = TICKETS + self.name, [{"op": "add", "path": "/-", "value": self.id}]
        append = partial(calls.json_patch, self.bucket, key, steps, {"ttl": QUEUE_SECONDS})
        create = partial(calls.put, self.bucket, key, [self.id], {"if_absent": True, "ttl": QUEUE_SECONDS})
        with contextlib.suppress(RondoError):
            # A patch cannot create the list, and another waiter may be the first to do so.
            for write in (append, create, append):
                with contextlib.suppress(ConditionFailed):
                    return (yield from self.write(write()))

    def discard(self, drawn: Entry, gone: list[str]) -> Plan[None]:
        """Removes tickets. If that fails, a later look removes them."""
        key, tickets = TICKETS + self.name, tickets_in(drawn)
        places = [place for place, id in enumerate(tickets) if id in gone]
        steps: list[dict[str, str]] = []
        for place in reversed(places[:DISCARDS_MAX]):
            steps += [
                {"op": "test", "path": f"/{place}", "value": tickets[place]},
                {"op": "remove", "path": f"/{place}"},
            ]
        with contextlib.suppress(RondoError):
            if drawn and len(places) == len(tickets):
                yield from self.write(calls.delete(self.bucket, key, {"if_unchanged": drawn}))
            elif steps:
                yield from self.write(calls.json_patch(self.bucket, key, steps, {}))

    def write(self, line: Line) -> Plan[None]:
        yield from calls.write(self.nodes, line)


def tickets_in(drawn: Entry) -> list[str]:
    """Any other value than a list of ids counts as no tickets."""
    with contextlib.suppress(KeyError, ValueError):
        if isinstance(tickets := drawn.value.json(), list) and all(isinstance(id, str) for id in tickets):
            return tickets
    return []
