"""Carries out a `Race`. The caller makes the first attempt itself. Only a late one starts threads or tasks."""

import asyncio
import contextvars
import threading
import time
from functools import partial
from typing import TYPE_CHECKING, Generic, TypeVar

import httpx

from ._background import in_background
from ._connections import BaseConnection, given_up, unsent
from ._http import Request, Response
from ._pools import BasePool
from ._race import Race
from ._results import Result
from ._sync_connection import Connection

if TYPE_CHECKING:
    from ._async_connection import AsyncConnection

C = TypeVar("C", bound=BaseConnection)


class BaseRace(Generic[C]):
    """What both kinds share. `run` returns the result of the first attempt, and the race keeps that of the hedge."""

    def __init__(self, pool: BasePool[C], race: Race, request: Request) -> None:
        self.pool = pool
        self.race = race
        self.race.first = request
        self.request = request
        self.began = time.monotonic()
        self.first = pool.take(request)
        # The connections of the probes and of the hedge, while they are in use.
        self.others: set[C] = set()
        # This is from before the first attempt, so the span of a hedge is not a child of that attempt's span.
        self.context = contextvars.copy_context()

    def patience(self) -> float:
        return self.race.patience(max(self.began, self.first.received_at))

    def due_search(self) -> tuple[C, Request] | None:
        """The connection for the next probe, if one is due, and that probe."""
        if self.patience() > 0 or not (spare := self.race.next_spare(self.pool.probes)):
            return None

        probe = self.race.referee.probe(spare)
        connection = self.pool.take(probe)
        self.others.add(connection)
        if self.race.needs_probe(spare):
            self.pool.probes.begin(probe)
        return connection, probe

    def has_responded(self, probe: Request, probed: Result) -> bool:
        if not isinstance(probed, Response):
            return False

        self.pool.probes.note_response(probe)
        return probed.status < 500

    def start_hedge(self, connection: C) -> Request | None:
        """Ends the search. A request that is probed first also leaves the node that has not responded."""
        if not (hedge := self.race.start_hedge(connection.address)):
            return None

        for other in self.others - {connection}:
            other.interrupt()
        if self.race.is_probed_first:
            self.first.interrupt()
        return hedge

    def admit_first(self, probed: Result) -> None:
        """Raises unless the request may follow the probe of its own node."""
        if isinstance(probed, httpx.TransportError):
            raise unsent(probed)

        assert probed, "a probe has a response or an error"
        if not self.race.may_send_first(probed):
            raise given_up(self.request) if self.race.hedge else httpx.ConnectError(f"{probed.status} from /readyz")

    def abandon(self) -> None:
        self.race.is_searching = False
        for connection in self.others:
            connection.interrupt()

        # Only after the interruption is it certain whether the hedge was sent.
        if self.race.hedge and self.race.hedge_result is None:
            self.race.hedge_result = given_up(self.race.hedge)


class ThreadRace(BaseRace[Connection]):
    """Each probe has a thread, which goes on to send the hedge if its node is the first to respond."""

    def __init__(self, pool: BasePool[Connection], race: Race, request: Request) -> None:
        super().__init__(pool, race, request)
        # Guards the race and `others`.
        self.changed = threading.Condition()

    def run(self) -> Result:
        self.first.waiter = self
        try:
            result = self.attempt()

            # No other thread takes part before the first attempt is late.
            if not self.race.probes:
                return result

            with self.changed:
                self.race.report_first(self.request, result)
                if self.race.hedge:
                    self.changed.wait_for(lambda: self.race.hedge_result is not None, self.race.seconds_left())
            return result
        finally:
            if self.race.probes:
                self.end()
            self.first.waiter = None
            self.pool.give_back(self.first)

    def end(self) -> None:
        with self.changed:
            self.race.is_first_over = True
            self.abandon()
            self.changed.notify_all()

    def attempt(self) -> Result:
        if self.race.is_probed_first:
            probed = self.exchange(self.first, self.race.referee.probe(self.request.address))
            try:
                with self.changed:
                    self.admit_first(probed)
            except httpx.TransportError as error:
                return error

        return self.exchange(self.first, self.request)

    def exchange(self, connection: Connection, request: Request) -> Result:
        try:
            return connection.exchange(request)
        except httpx.TransportError as error:
            # An interruption says nothing about the node.
            if not connection.is_interrupted:
                request.address.avoid()
            return error

    def on_silence(self) -> None:
        with self.changed:
            if not (due := self.due_search()):
                return

            # While Python shuts down, there are no new threads, and calls do without hedges.
            if not self.context.run(in_background, partial(self.search, *due)):
                self.leave(*due)

    def search(self, connection: Connection, probe: Request) -> None:
        hedge = None
        result = None
        try:
            needs_probe = self.race.needs_probe(probe.address)
            if needs_probe and not self.has_responded(probe, self.exchange(connection, probe)):
                return

            with self.changed:
                hedge = self.start_hedge(connection)
            if hedge:
                result = self.exchange(connection, hedge)
        finally:
            self.leave(connection, probe)

            # The caller may be waiting for the hedge, so it needs a result even after an unexpected exception.
            if hedge:
                self.report(hedge, result or given_up(hedge))

    def report(self, hedge: Request, result: Result) -> None:
        """Wakes the caller, who waits either for the hedge or on the first attempt's connection."""
        with self.changed:
            if self.race.hedge_result is not None:
                return

            self.race.report_hedge(self.request, hedge, result)
            self.changed.notify_all()

            seconds = self.race.seconds_left()
            if seconds is not None and not self.changed.wait_for(lambda: self.race.is_first_over, seconds):
                self.first.interrupt()

    def leave(self, connection: Connection, probe: Request) -> None:
        self.pool.probes.end(probe)
        with self.changed:
            self.others.discard(connection)
        self.pool.give_back(connection)


class TaskRace(BaseRace["AsyncConnection"]):
    """Each probe has a task, which goes on to send the hedge if its node is the first to respond."""

    def __init__(self, pool: BasePool["AsyncConnection"], race: Race, request: Request) -> None:
        super().__init__(pool, race, request)
        # Ends the first attempt's wait after a rejected hedge.
        self.timer: asyncio.TimerHandle | None = None
        self.tasks: list[asyncio.Task[None]] = []
        self.hedging: asyncio.Task[None] | None = None

    async def run(self) -> Result:
        self.first.waiter = self
        try:
            result = await self.attempt()
            if not self.tasks:
                return result

            self.race.report_first(self.request, result)
            if self.hedging and (seconds := self.race.seconds_left()) != 0:
                await asyncio.wait([self.hedging], timeout=seconds)
            return result
        finally:
            if self.timer:
                self.timer.cancel()
            self.abandon()
            self.first.waiter = None
            self.pool.give_back(self.first)
            if self.tasks:
                # The interruption ends each task in the next few iterations of the loop.
                await asyncio.shield(asyncio.gather(*self.tasks))

    async def attempt(self) -> Result:
        if self.race.is_probed_first:
            probed = await self.exchange(self.first, self.race.referee.probe(self.request.address))
            try:
                self.admit_first(probed)
            except httpx.TransportError as error:
                return error

        return await self.exchange(self.first, self.request)

    async def exchange(self, connection: "AsyncConnection", request: Request) -> Result:
        try:
            return await connection.exchange(request)
        except httpx.TransportError as error:
            # An interruption says nothing about the node.
            if not connection.is_interrupted:
                request.address.avoid()
            return error

    def on_silence(self) -> None:
        if due := self.due_search():
            self.tasks.append(self.context.run(asyncio.create_task, self.search(*due)))

    async def search(self, connection: "AsyncConnection", probe: Request) -> None:
        try:
            needs_probe = self.race.needs_probe(probe.address)
            if needs_probe and not self.has_responded(probe, await self.exchange(connection, probe)):
                return
            if not (hedge := self.start_hedge(connection)):
                return

            self.hedging = asyncio.current_task()
            self.report(hedge, await self.exchange(connection, hedge))
        finally:
            self.pool.probes.end(probe)
            self.others.discard(connection)
            self.pool.give_back(connection)

    def report(self, hedge: Request, result: Result) -> None:
        if self.race.hedge_result is not None:
            return

        self.race.report_hedge(self.request, hedge, result)
        seconds = self.race.seconds_left()
        if seconds is not None and not self.race.is_first_over:
            self.timer = self.first.loop.call_later(seconds, self.first.interrupt)
