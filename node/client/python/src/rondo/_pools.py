"""Lends each transport to one request at a time.

A shared transport would compare all its connections with each other for every request, which takes more CPU time than
the requests do.
"""

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from enum import Enum, auto
from ssl import SSLContext
from typing import Generic, TypeVar

import httpx

from ._connections import AsyncConnection, BaseConnection, Connection
from ._credentials import Credentials
from ._http import Address, Request
from ._nodes import Attempt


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


class BasePool(Generic[C]):
    """The open connections of one use. It does no I/O."""

    def __init__(self, use: Use, credentials: Credentials, connect: Callable[[Address, SSLContext], C]) -> None:
        self.use, self.credentials, self.connect = use, credentials, connect
        self.lock, self.is_closed = threading.Lock(), False
        # The one that was used last is at the end.
        self.idle: list[C] = []
        self.lent: set[C] = set()

    def take(self, address: Address) -> C:
        """After a change of the CA file, all connections are new, and the earlier ones expire."""
        tls, now = self.credentials.tls(), time.monotonic()
        with self.lock:
            fitting = (one for one in reversed(self.idle) if one.address is address and one.tls is tls)
            if (connection := next(fitting, None)) and now < connection.idle_until:
                self.idle.remove(connection)
            else:
                connection = self.connect(address, tls)
            connection.is_interrupted = self.is_closed
            self.lent.add(connection)
        return connection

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

    def end(self) -> tuple[list[C], list[C]]:
        """Returns the idle connections and the lent ones."""
        with self.lock:
            idle, self.idle, self.is_closed = self.idle, [], True
            return idle, list(self.lent)


class Pool(BasePool[Connection]):
    """Connections for threads."""

    def __init__(self, use: Use, credentials: Credentials) -> None:
        super().__init__(use, credentials, Connection)
        self.turns = threading.Semaphore(CONNECTIONS_MAX[use])

    @contextmanager
    def turn(self, attempt: Attempt) -> Iterator[Request]:
        """Admits an attempt. Its hedge shares the turn, because all turns may be waiting for one frozen node."""
        if not self.turns.acquire(timeout=min(attempt.wait, threading.TIMEOUT_MAX)):
            raise exhausted(self.use)
        try:
            with avoiding(attempt) as request:
                yield request
        finally:
            self.turns.release()

    @contextmanager
    def lend(self, address: Address) -> Iterator[Connection]:
        connection = self.take(address)
        try:
            yield connection
        finally:
            self.give_back(connection)

    def give_back(self, connection: Connection) -> None:
        for surplus in self.take_back(connection):
            surplus.close()

    def close(self) -> None:
        idle, lent = self.end()
        for connection in idle:
            connection.close()
        for connection in lent:
            connection.interrupt()


class AsyncPool(BasePool[AsyncConnection]):
    """Connections for the tasks of one event loop."""

    def __init__(self, use: Use, credentials: Credentials) -> None:
        super().__init__(use, credentials, AsyncConnection)
        self.turns = asyncio.Semaphore(CONNECTIONS_MAX[use])

    @asynccontextmanager
    async def turn(self, attempt: Attempt) -> AsyncIterator[Request]:
        try:
            # A timer is not cheap, and a free turn needs none.
            async with asyncio.timeout(attempt.wait if self.turns.locked() else None):
                await self.turns.acquire()
        except TimeoutError:
            raise exhausted(self.use) from None
        try:
            with avoiding(attempt) as request:
                yield request
        finally:
            self.turns.release()

    @asynccontextmanager
    async def lend(self, address: Address) -> AsyncIterator[AsyncConnection]:
        connection = self.take(address)
        try:
            yield connection
        finally:
            await self.give_back(connection)

    async def give_back(self, connection: AsyncConnection) -> None:
        for surplus in self.take_back(connection):
            await surplus.close()

    async def close(self) -> None:
        idle, lent = self.end()
        for connection in idle + lent:
            await connection.close()


@contextmanager
def avoiding(attempt: Attempt) -> Iterator[Request]:
    """A caller with a short time limit of its own cancels each call before the client finds that a node hangs."""
    request = attempt.request()
    try:
        yield request
    except BaseException as error:
        request.address.avoid()
        if not isinstance(error, httpx.TransportError):
            attempt.on_cancelled(request.address)
        raise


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
