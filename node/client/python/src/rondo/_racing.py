"""Carries out a `Race`. The first attempt runs in the caller's thread or task, so only a hedge costs another one."""

import asyncio
import math
import threading
import time

import httpx

from ._connections import Abandoned, AsyncConnection
from ._hedging import Race, Result
from ._http import Request
from ._pools import AsyncPool, Pool
from ._routing import in_background

# How often the two threads of a race check whether it is over.
POLL_SECONDS = 0.005


class ThreadRace:
    def __init__(self, pool: Pool, race: Race) -> None:
        self.pool = pool
        self.race = race
        self.hedge_ended: threading.Event | None = None

    def run(self, request: Request) -> Result:
        """Returns the result of the first attempt."""
        try:
            result = self.exchange(request, self.race.delay)
            if self.hedge_ended:
                self.hedge_ended.wait(min(self.race.seconds_left(), request.seconds))
            return result
        finally:
            self.race.end_within(0)

    def exchange(self, request: Request, silence: float) -> Result:
        result: Result
        try:
            with self.pool.connection(request.address) as connection:
                result = connection.exchange_with_alarm(request, silence, self.on_silence)
        except httpx.TransportError as error:
            result = error
        if self.race.hedge:
            self.race.report(request, result)
        return result

    def on_silence(self) -> float:
        if not self.race.seconds_left():
            raise Abandoned
        if not self.race.hedge and (hedge := self.race.start_hedge()):
            self.hedge_ended = ended = threading.Event()
            in_background(lambda: self.run_hedge(hedge, ended))
        return POLL_SECONDS if self.race.hedge else self.race.poll_interval

    def run_hedge(self, hedge: Request, ended: threading.Event) -> None:
        self.exchange(hedge, POLL_SECONDS)
        ended.set()


class TaskRace:
    def __init__(self, pool: AsyncPool, race: Race) -> None:
        self.pool = pool
        self.race = race
        self.loop = asyncio.get_running_loop()
        self.running: dict[AsyncConnection, asyncio.Timeout] = {}
        self.hedging: asyncio.Task[None] | None = None

    async def run(self, request: Request) -> Result:
        """Returns the result of the first attempt."""
        timer = self.loop.call_later(self.race.delay, self.on_delay)
        try:
            result = await self.exchange(request)
            if self.hedging and self.race.hedge:
                await self.hedging
            return result
        finally:
            timer.cancel()
            if self.hedging:
                self.hedging.cancel()

    async def exchange(self, request: Request) -> Result:
        result: Result
        try:
            with self.pool.connection(request.address) as connection:
                result = await self.until_abandoned(connection, request)
        except httpx.TransportError as error:
            result = error
        if self.race.hedge:
            self.race.report(request, result)
            self.limit_other_attempt()
        return result

    async def until_abandoned(self, connection: AsyncConnection, request: Request) -> Result:
        try:
            async with asyncio.timeout(None) as limit:
                self.running[connection] = limit
                return await connection.exchange(request)
        except TimeoutError:
            raise Abandoned from None
        finally:
            del self.running[connection]

    def limit_other_attempt(self) -> None:
        for limit in self.running.values():
            if self.race.ends_at < math.inf:
                limit.reschedule(self.loop.time() + self.race.seconds_left())

    def on_delay(self) -> None:
        self.hedging = self.loop.create_task(self.run_hedge())

    async def run_hedge(self) -> None:
        (first,) = self.running
        while time.monotonic() - first.received_at < self.race.delay or not (hedge := self.race.start_hedge()):
            await asyncio.sleep(self.race.poll_interval)
        await self.exchange(hedge)
