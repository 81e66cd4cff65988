"""Connections, each lent to one request at a time."""

import asyncio
import os
import ssl
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from enum import Enum, auto
from typing import Generic, TypeVar

import httpx

from ._connections import Abandoned, AsyncConnection, BaseConnection, Connection
from ._http import Address, Request
from ._nodes import Attempt
from ._routing import Member


class Use(Enum):
    """Each use has its own pool, so that none can starve another."""

    CALLS = auto()
    LOCKS = auto()
    WATCHES = auto()


CONNECTIONS_MAX = {Use.CALLS: 100, Use.LOCKS: 100, Use.WATCHES: 1000}
# For all addresses together. Requests in flight are seldom spread evenly over the members, so it is above their number.
IDLE_MAX = 200

C = TypeVar("C", bound=BaseConnection)


def exhausted(use: Use) -> httpx.PoolTimeout:
    return httpx.PoolTimeout(f"the client's {CONNECTIONS_MAX[use]} connections for {use.name.lower()} are in use")


class BasePool(Generic[C]):
    """The open connections of one use."""

    def __init__(self, use: Use, connect: Callable[[Address], C]) -> None:
        self.use, self.connect, self.lock, self.is_closed = use, connect, threading.Lock(), False
        # The one that was used last is at the end.
        self.idle: list[C] = []
        self.lent: set[C] = set()

    @contextmanager
    def connection(self, address: Address) -> Iterator[C]:
        connection, is_kept = self.take(address), False
        try:
            yield connection
            is_kept = connection.rest() and self.keep(connection)
        except BaseException as error:
            # A caller with a short time limit of its own cancels each call before the client finds that an owner hangs.
            if isinstance(address, Member) and not isinstance(error, Abandoned):
                address.avoid()
            raise
        finally:
            if not is_kept:
                self.lent.discard(connection)
                connection.close()

    def take(self, address: Address) -> C:
        while (connection := self.pop(address)) and connection.is_stale():
            connection.close()
        self.lent.add(connection := connection or self.connect(address))
        return connection

    def pop(self, address: Address) -> C | None:
        with self.lock:
            for place in reversed(range(len(self.idle))):
                if self.idle[place].address is address:
                    return self.idle.pop(place)
        return None

    def keep(self, connection: C) -> bool:
        with self.lock:
            if self.is_closed:
                return False
            while self.idle and (len(self.idle) >= IDLE_MAX or self.idle[0].idle_until <= time.monotonic()):
                self.idle.pop(0).close()
            self.lent.discard(connection)
            self.idle.append(connection)
        return True

    def close(self) -> None:
        with self.lock:
            self.is_closed = True
            while self.idle:
                self.idle.pop().close()
        for connection in list(self.lent):
            connection.interrupt()


class Pool(BasePool[Connection]):
    """Connections for threads."""

    def __init__(self, use: Use, tls: ssl.SSLContext) -> None:
        super().__init__(use, lambda address: Connection(address, tls))
        self.turns = threading.Semaphore(CONNECTIONS_MAX[use])

    @contextmanager
    def turn(self, attempt: Attempt) -> Iterator[Request]:
        """Admits an attempt. Its hedge shares the turn, because all turns may be waiting for one frozen node."""
        if not self.turns.acquire(timeout=min(attempt.wait, threading.TIMEOUT_MAX)):
            raise exhausted(self.use)
        try:
            yield attempt.request()
        finally:
            self.turns.release()

    @contextmanager
    def lend(self, attempt: Attempt) -> Iterator[tuple[Connection, Request]]:
        with self.turn(attempt) as request, self.connection(request.address) as connection:
            yield connection, request


class AsyncPool(BasePool[AsyncConnection]):
    """Connections for the tasks of one event loop."""

    def __init__(self, use: Use, tls: ssl.SSLContext) -> None:
        super().__init__(use, lambda address: AsyncConnection(address, tls))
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
            yield attempt.request()
        finally:
            self.turns.release()

    @asynccontextmanager
    async def lend(self, attempt: Attempt) -> AsyncIterator[tuple[AsyncConnection, Request]]:
        async with self.turn(attempt) as request:
            with self.connection(request.address) as connection:
                yield connection, request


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
