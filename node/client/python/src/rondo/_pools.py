"""Connections, each lent to one request at a time.

Each is an httpx client of its own. The pool of a shared one compares all waiting requests with all connections
whenever one of them changes, which takes more CPU time than the requests do.
"""

import asyncio
import os
import ssl
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from enum import Enum, auto
from typing import Generic, TypeVar

import httpx


class Use(Enum):
    """Each use has its own pool, so that none can starve another."""

    CALLS = auto()
    LOCKS = auto()
    WATCHES = auto()


CONNECTIONS_MAX = {Use.CALLS: 100, Use.LOCKS: 100, Use.WATCHES: 1000}
KEEP_ONE = httpx.Limits(max_keepalive_connections=1)


def exhausted(use: Use) -> httpx.PoolTimeout:
    return httpx.PoolTimeout(f"the client's {CONNECTIONS_MAX[use]} connections for {use.name.lower()} are in use")


class Pool:
    """Connections for threads."""

    def __init__(self, use: Use, tls: ssl.SSLContext) -> None:
        self.use, self.tls, self.turns = use, tls, threading.Semaphore(CONNECTIONS_MAX[use])
        self.idle: list[httpx.Client] = []
        self.open: set[httpx.Client] = set()

    @contextmanager
    def lend(self, wait: float) -> Iterator[httpx.Client]:
        if not self.turns.acquire(timeout=min(wait, threading.TIMEOUT_MAX)):
            raise exhausted(self.use)
        try:
            http = self.idle.pop()
        except IndexError:
            self.open.add(http := httpx.Client(verify=self.tls, trust_env=False, limits=KEEP_ONE))
        try:
            yield http
        except BaseException:
            self.open.discard(http)
            http.close()
            raise
        else:
            self.idle.append(http)
        finally:
            self.turns.release()

    def close(self) -> None:
        for http in list(self.open):
            http.close()


class AsyncPool:
    """Connections for the tasks of one event loop."""

    def __init__(self, use: Use, tls: ssl.SSLContext) -> None:
        self.use, self.tls, self.turns = use, tls, asyncio.Semaphore(CONNECTIONS_MAX[use])
        self.idle: list[httpx.AsyncClient] = []
        self.open: set[httpx.AsyncClient] = set()

    @asynccontextmanager
    async def lend(self, wait: float) -> AsyncIterator[httpx.AsyncClient]:
        try:
            async with asyncio.timeout(wait):
                await self.turns.acquire()
        except TimeoutError:
            raise exhausted(self.use) from None
        http = self.idle.pop() if self.idle else httpx.AsyncClient(verify=self.tls, trust_env=False, limits=KEEP_ONE)
        self.open.add(http)
        try:
            yield http
        except BaseException:
            self.open.discard(http)
            await http.aclose()
            raise
        else:
            self.idle.append(http)
        finally:
            self.turns.release()

    async def close(self) -> None:
        for http in list(self.open):
            await http.aclose()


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
