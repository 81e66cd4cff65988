"""Carries out a `Race`. Each attempt has a thread or a task, so that the caller can leave it behind."""

import asyncio
import time
from concurrent import futures
from typing import Generic, TypeVar

import httpx

from ._background import in_background
from ._connections import Abandoned, AsyncConnection, BaseConnection, Connection
from ._hedging import Race, Result
from ._http import Request, Response
from ._pools import AsyncPool, Pool

C = TypeVar("C", bound=BaseConnection)
F = TypeVar("F", futures.Future[Response], asyncio.Task[Response])


class BaseRace(Generic[F, C]):
    """What both kinds share. `result` is that of the first attempt."""

    def __init__(self, race: Race) -> None:
        self.race, self.began = race, time.monotonic()
        self.running: dict[F, tuple[Request, C]] = {}
        self.result: Result = Abandoned()

    def patience(self) -> float | None:
        """The seconds until there is something to decide."""
        if self.race.hedge:
            return self.race.seconds_left()
        return max(self.race.poll_interval, self.race.delay - self.silence())

    def silence(self) -> float:
        [(_, first)] = self.running.values()
        return time.monotonic() - max(self.began, first.received_at)

    def due_hedge(self) -> Request | None:
        is_due = self.running and not self.race.hedge and self.silence() >= self.race.delay
        return self.race.start_hedge() if is_due else None

    def goes_on(self) -> bool:
        return bool(self.running) and self.race.seconds_left() != 0

    def collect(self) -> list[C]:
        """Reports the attempts that have ended, and returns their connections."""
        ended = []
        for future in [future for future in self.running if future.done()]:
            request, connection = self.running[future]
            result: Result
            try:
                result = future.result()
            except httpx.TransportError as error:
                result = error
                request.address.avoid()
            del self.running[future]
            ended.append(connection)
            if request is not self.race.hedge:
                self.result = result
            if self.race.hedge:
                self.race.report(request, result)
        return ended


class ThreadRace(BaseRace[futures.Future[Response], Connection]):
    def __init__(self, pool: Pool, race: Race) -> None:
        super().__init__(race)
        self.pool = pool

    def run(self, request: Request) -> Result:
        try:
            self.start(request)
            while self.goes_on():
                futures.wait(self.running, self.patience(), futures.FIRST_COMPLETED)
                for connection in self.collect():
                    self.pool.give_back(connection)
                if hedge := self.due_hedge():
                    self.start(hedge)
            return self.result
        finally:
            for future, (_, connection) in self.running.items():
                self.abandon(future, connection)

    def start(self, request: Request) -> None:
        def work() -> None:
            try:
                future.set_result(connection.exchange(request))
            except BaseException as error:  # noqa: BLE001
                future.set_exception(error)

        future, connection = futures.Future[Response](), self.pool.take(request.address)
        self.running[future] = request, connection
        # While Python shuts down, there are no new threads, and calls do without hedges.
        if not in_background(work):
            work()

    def abandon(self, future: futures.Future[Response], connection: Connection) -> None:
        connection.interrupt()
        future.add_done_callback(lambda _: self.pool.give_back(connection))


class TaskRace(BaseRace[asyncio.Task[Response], AsyncConnection]):
    def __init__(self, pool: AsyncPool, race: Race) -> None:
        super().__init__(race)
        self.pool = pool

    async def run(self, request: Request) -> Result:
        try:
            self.start(request)
            while self.goes_on():
                await asyncio.wait(self.running, timeout=self.patience(), return_when=asyncio.FIRST_COMPLETED)
                for connection in self.collect():
                    await self.pool.give_back(connection)
                if hedge := self.due_hedge():
                    self.start(hedge)
            return self.result
        finally:
            if self.running:
                await asyncio.shield(self.abandon())

    def start(self, request: Request) -> None:
        connection = self.pool.take(request.address)
        self.running[asyncio.create_task(connection.exchange(request))] = request, connection

    async def abandon(self) -> None:
        for task, (_, connection) in self.running.items():
            connection.is_interrupted = True
            task.cancel()
        await asyncio.gather(*self.running, return_exceptions=True)
        for _, connection in self.running.values():
            await self.pool.give_back(connection)
