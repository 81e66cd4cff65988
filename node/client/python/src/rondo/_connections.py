"""A connection for threads, and one for tasks. Each carries one request at a time, and raises errors of httpx."""

import asyncio
import contextlib
import select
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import httpx

from ._http import Address, Reading, Request, Response

PIECE_BYTES = 64 << 10
# A member that takes longer to confirm its cluster is not worth the saved hop.
CHECK_SECONDS = 1.0
# How long a task waits for one address of a host before it also tries the next (RFC 8305).
HEAD_START_SECONDS = 0.25
# A node closes an idle connection after 75 s. An endpoint can be a proxy with much less patience.
IDLE_SECONDS_AT_MEMBER, IDLE_SECONDS_AT_ENDPOINT = 60.0, 5.0

T = TypeVar("T")


class Abandoned(httpx.ReadTimeout):
    """The client has stopped waiting for an attempt, because another node has answered."""

    def __init__(self) -> None:
        super().__init__("another node has answered first")


def check_of(member: Address) -> Request:
    """Asks whether a ready member of the cluster listens at the address. Anything could, so it gets no access token."""
    return Request(member, "GET", "/readyz", {}, b"", CHECK_SECONDS)


def failure_to_connect(error: OSError | httpx.TransportError) -> httpx.TransportError:
    if isinstance(error, Abandoned):
        return error
    is_silent = isinstance(error, TimeoutError | httpx.TimeoutException)
    return httpx.ConnectTimeout("timed out") if is_silent else httpx.ConnectError(str(error))


def failure_to_read(error: OSError) -> httpx.TransportError:
    return httpx.ReadTimeout("timed out") if isinstance(error, TimeoutError) else httpx.ReadError(str(error))


def targets_in(found: Sequence[Any]) -> list[tuple[socket.AddressFamily, Any]]:
    """The families and addresses in a result of `getaddrinfo`."""
    return [(family, target) for family, _, _, _, target in found]


def is_readable(sock: socket.socket) -> bool:
    # Windows has no `poll`, and elsewhere `select` refuses high descriptors.
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], 0)[0])
    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


class BaseConnection:
    """What both kinds share. A connection opens with its first request."""

    sock: socket.socket
    reading: Reading

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        self.address, self.tls, self.is_open, self.idle_until = address, tls, False, 0.0

    def adopt(self, sock: socket.socket) -> None:
        self.sock, self.is_open = sock, True
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def confirm(self, response: Response) -> None:
        """Judges the response to `check_of`."""
        if response.status != 200 or not self.address.is_confirmed_by(response) or not self.reading.keeps_alive:
            raise httpx.ConnectError("there is no ready member of the cluster")

    def rest(self) -> bool:
        """Begins an idle time. Returns whether a further request can follow."""
        seconds = IDLE_SECONDS_AT_MEMBER if self.address.cluster else IDLE_SECONDS_AT_ENDPOINT
        self.idle_until = time.monotonic() + seconds
        return self.reading.is_complete and self.reading.keeps_alive

    def is_stale(self) -> bool:
        """An idle connection is readable if the server has closed it. A write on it would be in doubt for nothing."""
        return time.monotonic() >= self.idle_until or is_readable(self.sock)

    def interrupt(self) -> None:
        """Makes the present request fail. Closing would free a descriptor on which its thread or task still waits."""
        if self.is_open:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(self.sock, socket.SHUT_RDWR)

    def close(self) -> None:
        """Sends nothing of its own, so a forked child can close its copy."""
        if self.is_open:
            self.sock.close()


class Connection(BaseConnection):
    alarm: Callable[[], float] | None = None
    alarm_after = 0.0

    def exchange_with_alarm(self, request: Request, silence: float, alarm: Callable[[], float]) -> Response:
        """Calls `alarm` after `silence` seconds without progress. It returns the time until its next call, or raises."""
        self.alarm, self.alarm_after = alarm, silence
        try:
            return self.exchange(request)
        finally:
            self.alarm = None

    def exchange(self, request: Request) -> Response:
        return self.finish(self.begin(request), request.seconds)

    def begin(self, request: Request) -> Response:
        """Sends a request, and returns the response without its body."""
        if not self.is_open:
            self.open(request.seconds)
        self.reading = Reading(request.method)
        self.send(request.data, request.seconds)
        while (head := self.reading.head) is None:
            self.receive(request.seconds)
        return head

    def finish(self, response: Response, seconds: float) -> Response:
        while not self.reading.is_complete:
            self.receive(seconds)
        response.body = self.reading.take()
        return response

    def piece(self, seconds: float) -> bytes:
        """The next part of the body. It is empty at the end."""
        while not self.reading.pieces and not self.reading.is_complete:
            self.receive(seconds)
        return self.reading.take()

    def open(self, seconds: float) -> None:
        address = self.address
        seconds = min(seconds, CHECK_SECONDS) if address.cluster else seconds
        try:
            self.connect(seconds)
            if address.is_tls:
                self.sock = self.tls.wrap_socket(self.sock, server_hostname=address.host, do_handshake_on_connect=False)
                self.wait(seconds, self.sock.do_handshake)
            if address.cluster:
                self.confirm(self.exchange(check_of(address)))
        except (OSError, httpx.TransportError) as error:
            raise failure_to_connect(error) from None

    def connect(self, seconds: float) -> None:
        """Tries each address of the host. Unlike `socket.create_connection`, it lets `interrupt` reach the socket."""
        *others, last = targets_in(socket.getaddrinfo(self.address.host, self.address.port, type=socket.SOCK_STREAM))
        for family, target in others:
            with contextlib.suppress(OSError):
                return self.connect_to(family, target, seconds)
        return self.connect_to(*last, seconds)

    def connect_to(self, family: socket.AddressFamily, target: Any, seconds: float) -> None:
        self.close()
        self.adopt(socket.socket(family))
        # `connect` cannot be called twice. An empty write waits for the same event, and reports the same errors.
        self.wait(seconds, lambda: self.sock.connect(target), resume=lambda: self.sock.sendall(b""))

    def send(self, data: bytes, seconds: float) -> None:
        rest = memoryview(data)
        try:
            # The timeout of `sendall` would be for the whole body.
            while rest:
                rest = rest[self.wait(seconds, partial(self.sock.send, rest[:PIECE_BYTES])) :]
        except TimeoutError:
            raise httpx.WriteTimeout("timed out") from None
        except OSError:
            # A server may refuse a request before it has read the body. Its response says why.
            return

    def receive(self, seconds: float) -> None:
        try:
            data = self.wait(seconds, partial(self.sock.recv, PIECE_BYTES))
        except OSError as error:
            raise failure_to_read(error) from None
        self.reading.feed(data)

    def wait(self, seconds: float, step: Callable[[], T], resume: Callable[[], T] | None = None) -> T:
        """Makes a blocking call on the socket. After each alarm, it repeats the call or continues it with `resume`."""
        deadline = time.monotonic() + seconds
        interval = self.alarm_after
        while self.alarm and interval < seconds:
            self.allow(interval)
            try:
                return step()
            except TimeoutError:
                step = resume or step
            interval = self.alarm()
            seconds = max(interval, deadline - time.monotonic())
        self.allow(seconds)
        return step()

    def allow(self, seconds: float) -> None:
        # Setting the timeout is a system call.
        if self.sock.gettimeout() != seconds:
            self.sock.settimeout(seconds)


class AsyncConnection(BaseConnection):
    """Has the methods of `Connection`.

    It is no stream of asyncio, because that stays registered with its loop while it is idle. A forked child shares the
    registration: it could read its parent's responses, or end the registration by dropping the stream.
    """

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        super().__init__(address, tls)
        self.loop, self.incoming, self.outgoing = asyncio.get_running_loop(), ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session: ssl.SSLObject | None = None
        self.received_at = 0.0

    async def exchange(self, request: Request) -> Response:
        return await self.finish(await self.begin(request), request.seconds)

    async def begin(self, request: Request) -> Response:
        if not self.is_open:
            await self.open(request.seconds)
        self.reading = Reading(request.method)
        await self.send(request.data, request.seconds)
        while (head := self.reading.head) is None:
            await self.receive(request.seconds)
        return head

    async def finish(self, response: Response, seconds: float) -> Response:
        while not self.reading.is_complete:
            await self.receive(seconds)
        response.body = self.reading.take()
        return response

    async def piece(self, seconds: float) -> bytes:
        while not self.reading.pieces and not self.reading.is_complete:
            await self.receive(seconds)
        return self.reading.take()

    async def open(self, seconds: float) -> None:
        address = self.address
        seconds = min(seconds, CHECK_SECONDS) if address.cluster else seconds
        try:
            self.adopt(await connect(address, seconds))
            if address.is_tls:
                self.session = self.tls.wrap_bio(self.incoming, self.outgoing, server_hostname=address.host)
                async with asyncio.timeout(seconds):
                    await self.with_records(self.session.do_handshake)
            if address.cluster:
                self.confirm(await self.exchange(check_of(address)))
        except (OSError, httpx.TransportError) as error:
            raise failure_to_connect(error) from None

    async def send(self, data: bytes, seconds: float) -> None:
        try:
            for start in range(0, len(data), PIECE_BYTES):
                piece = data[start : start + PIECE_BYTES]
                if self.session:
                    self.session.write(piece)
                    piece = self.outgoing.read()
                async with asyncio.timeout(seconds):
                    await self.loop.sock_sendall(self.sock, piece)
        except TimeoutError:
            raise httpx.WriteTimeout("timed out") from None
        except OSError:
            # A server may refuse a request before it has read the body. Its response says why.
            return

    async def receive(self, seconds: float) -> None:
        # Data that is always ready would keep all other tasks from running.
        await asyncio.sleep(0)
        try:
            async with asyncio.timeout(seconds):
                if session := self.session:
                    data = await self.with_records(lambda: session.read(PIECE_BYTES))
                else:
                    data = await self.loop.sock_recv(self.sock, PIECE_BYTES)
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError):
            data = b""
        except OSError as error:
            raise failure_to_read(error) from None
        self.received_at = time.monotonic()
        self.reading.feed(data)

    async def with_records(self, step: Callable[[], T]) -> T:
        """Repeats a step of TLS until it has the records that it needs."""
        while True:
            with contextlib.suppress(ssl.SSLWantReadError):
                return step()
            if self.outgoing.pending:
                await self.loop.sock_sendall(self.sock, self.outgoing.read())
            if records := await self.loop.sock_recv(self.sock, PIECE_BYTES):
                self.incoming.write(records)
            else:
                self.incoming.write_eof()


async def connect(address: Address, seconds: float) -> socket.socket:
    """Returns the first connection that an address of the host accepts."""
    try:
        found = socket.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM, flags=socket.AI_NUMERICHOST)
    except socket.gaierror:
        async with asyncio.timeout(seconds):
            found = await asyncio.get_running_loop().getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    untried = targets_in(found)
    tries: set[asyncio.Task[socket.socket]] = set()
    try:
        while True:
            if untried:
                tries.add(asyncio.create_task(connect_to(*untried.pop(0), seconds)))
            patience = HEAD_START_SECONDS if untried else None
            done, _ = await asyncio.wait(tries, timeout=patience, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                tries.remove(task)
                is_last = not tries and not untried
                if task.exception() is None or is_last:
                    return task.result()
    finally:
        for task in tries:
            task.cancel()
            task.add_done_callback(close_unused)


def close_unused(task: asyncio.Task[socket.socket]) -> None:
    if not task.cancelled() and task.exception() is None:
        task.result().close()


async def connect_to(family: socket.AddressFamily, target: Any, seconds: float) -> socket.socket:
    sock = socket.socket(family)
    try:
        sock.setblocking(False)
        async with asyncio.timeout(seconds):
            await asyncio.get_running_loop().sock_connect(sock, target)
    except BaseException:
        sock.close()
        raise
    return sock
