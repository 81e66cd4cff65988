"""Lends each connection to one request at a time, and limits the requests in flight."""

import asyncio
import os
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from enum import Enum, auto
from ssl import SSLContext
from typing import Generic, TypeVar

import httpx

from ._connections import BaseConnection
from ._credentials import Credentials
from ._http import Address, Request
from ._nodes import Attempt
from ._probes import PendingProbes


class Use(Enum):
    """Each use has its own pool, so that none can starve another."""

    CALLS = auto()
    LOCKS = auto()
    WATCHES = auto()


CONNECTIONS_MAX = {Use.CALLS: 100, Use.LOCKS: 100, Use.WATCHES: 1000}
# For all addresses together. Requests in flight are seldom spread evenly over the members, so it is above their number.
IDLE_MAX = 200
# A node closes an idle connection after 75 s. An endpoint can be a proxy with much less patience.
IDLE_SECONDS_AT_MEMBER, IDLE_SECONDS_AT_ENDPOINT = 60.0, 5.0

C = TypeVar("C", bound=BaseConnection)


def exhausted(use: Use) -> httpx.PoolTimeout:
    return httpx.PoolTimeout(f"all {CONNECTIONS_MAX[use]} connections for {use.name.lower()} are in use")


class Turn:
    """The admission of an attempt. Its probes and its hedge share it, because all turns may wait for one frozen node."""

    def __init__(self, attempt: Attempt, release: Callable[[], None]) -> None:
        self.attempt = attempt
        self.release = release

    def __enter__(self) -> Request:
        try:
            self.request = self.attempt.request()
        except BaseException:
            self.release()
            raise
        return self.request

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        self.release()
        if error is None:
            return

        # A caller with a short time limit of its own cancels each call before the client finds that a node hangs.
        self.request.address.avoid()
        if not isinstance(error, httpx.TransportError):
            self.attempt.on_cancelled(self.request.address)


class BasePool(Generic[C]):
    """The open connections of one use."""

    def __init__(self, use: Use, credentials: Credentials, connect: Callable[[Address, SSLContext], C]) -> None:
        self.use, self.credentials, self.connect = use, credentials, connect
        self.lock, self.is_closed = threading.Lock(), False
        # The one that was used last is at the end.
        self.idle: list[C] = []
        self.lent: set[C] = set()
        self.probes = PendingProbes()

    def take(self, request: Request) -> C:
        """After a change of the CA file, all connections are new, and the earlier ones expire."""
        address = request.address
        tls = self.credentials.tls()
        with self.lock:
            connection = None if request.needs_new_connection else self.take_idle(address, tls)
            connection = connection or self.connect(address, tls)
            connection.is_interrupted = self.is_closed
            self.lent.add(connection)
        return connection

    def take_idle(self, address: Address, tls: SSLContext) -> C | None:
        for place in reversed(range(len(self.idle))):
            connection = self.idle[place]
            if connection.address is address and connection.tls is tls:
                return self.idle.pop(place) if time.monotonic() < connection.idle_until else None
        return None

    def take_back(self, connection: C) -> list[C]:
        """Returns the connections to close."""
        self.lent.discard(connection)
        # Without the lock, because a forked child gives up the connection of its parent's watch here.
        if connection.is_interrupted or not connection.is_reusable:
            return [connection]
        now, surplus = time.monotonic(), []
        with self.lock:
            if self.is_closed:
                return [connection]
            while self.idle and (len(self.idle) >= IDLE_MAX or self.idle[0].idle_until <= now):
                surplus.append(self.idle.pop(0))
            seconds = IDLE_SECONDS_AT_MEMBER if connection.address.cluster else IDLE_SECONDS_AT_ENDPOINT
            connection.idle_until = now + seconds
            self.idle.append(connection)
        return surplus

    def give_back(self, connection: C) -> None:
        for surplus in self.take_back(connection):
            surplus.close()

    @contextmanager
    def lend(self, request: Request) -> Iterator[C]:
        connection = self.take(request)
        try:
            yield connection
        finally:
            self.give_back(connection)

    def close(self) -> None:
        with self.lock:
            self.is_closed = True
            idle, self.idle = self.idle, []
            lent = list(self.lent)

        for connection in idle:
            connection.close()
        for connection in lent:
            connection.interrupt()


class Pool(BasePool[C]):
    """Connections for threads."""

    def __init__(self, use: Use, credentials: Credentials, connect: Callable[[Address, SSLContext], C]) -> None:
        super().__init__(use, credentials, connect)
        self.turns = threading.Semaphore(CONNECTIONS_MAX[use])

    def turn(self, attempt: Attempt) -> Turn:
        if not self.turns.acquire(timeout=min(attempt.wait, threading.TIMEOUT_MAX)):
            raise exhausted(self.use)
        return Turn(attempt, self.turns.release)


class AsyncPool(BasePool[C]):
    """Connections for the tasks of one event loop."""

    def __init__(self, use: Use, credentials: Credentials, connect: Callable[[Address, SSLContext], C]) -> None:
        super().__init__(use, credentials, connect)
        self.turns = asyncio.Semaphore(CONNECTIONS_MAX[use])

    async def turn(self, attempt: Attempt) -> Turn:
        # A timer is not cheap, and a free turn needs none.
        if not self.turns.locked():
            await self.turns.acquire()
            return Turn(attempt, self.turns.release)

        try:
            async with asyncio.timeout(attempt.wait):
                await self.turns.acquire()
        except TimeoutError:
            raise exhausted(self.use) from None
        return Turn(attempt, self.turns.release)


P = TypeVar("P")


class Pools(Generic[P]):
    """The pools of the present process and event loop.

    A forked child that used its parent's connection would read responses to the parent's requests. So it forgets
    these pools. It does not close them, which could end the parent's connections too.
    """

    def __init__(self, make: Callable[[Use], P], loop: Callable[[], object] = lambda: None) -> None:
        self.make, self.loop, self.is_closed = make, loop, False
        self.owned: tuple[object, dict[Use, P]] = (None, {})

    def present(self) -> dict[Use, P]:
        owner, owned = (os.getpid(), self.loop()), self.owned
        if owned[0] != owner:
            self.owned = owned = (owner, {use: self.make(use) for use in Use})
        return owned[1]

    def of(self, use: Use) -> P:
        if self.is_closed:
            raise RuntimeError("the client is closed")
        return self.present()[use]

    def end(self) -> list[P]:
        """Refuses further requests, and returns the pools to close."""
        self.is_closed = True
        return list(self.present().values())
