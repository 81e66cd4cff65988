"""A connection for tasks, with aiohttp.

Each has a session of its own. A shared one would choose the TCP connection itself, and a hedge or a request to a member
must use the very one that was probed.
"""

import asyncio
import contextlib
import math
import os
import re
import ssl
import time
import weakref
from collections.abc import AsyncIterator, Awaitable

import aiohttp
import httpx
from aiohttp.http import HttpProcessingError
from yarl import URL

from . import _tracing as tracing
from ._connections import BaseConnection, Unchecked, checking, given_up
from ._connector import Connector, release
from ._http import Address, Request, Response
from ._sockets import PIECE_BYTES
from ._sync_connection import Connection

# A host name that cannot be encoded is a `UnicodeError`.
ERRORS = (OSError, UnicodeError, aiohttp.ClientError, HttpProcessingError)
# aiohttp would add these headers.
SKIPPED = ("Accept", "Accept-Encoding", "Content-Type", "User-Agent")
# aiohttp refuses control characters in a header, and silently drops bytes that are not UTF-8.
UNSUPPORTED_IN_A_HEADER = re.compile("[\0-\x08\n-\x1f\x7f\ud800-\udfff]")
HEADER_BYTES_MAX = 64 << 10


class AsyncConnection(BaseConnection):
    """Has the methods of `Connection`."""

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        super().__init__(address, tls)
        self.loop = asyncio.get_running_loop()
        self.connector = Connector(tls, self)
        self.session = aiohttp.ClientSession(
            connector=self.connector,
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(),
            skip_auto_headers=SKIPPED,
            auto_decompress=False,
            max_field_size=HEADER_BYTES_MAX,
        )
        self.release = weakref.finalize(self, release, self.session, self.connector, self.loop, os.getpid())
        self.message: aiohttp.ClientResponse | None = None
        # The connection of `exchange_in_thread`.
        self.stand_in: Connection | None = None

        # The operation in progress fails at this time. An idle connection has none.
        self.deadline = math.inf
        self.is_timed_out = False
        self.timer: asyncio.TimerHandle | None = None
        self.timer_at = math.inf

    async def exchange(self, request: Request) -> Response:
        if UNSUPPORTED_IN_A_HEADER.search("".join(request.fields.values())):
            return await self.exchange_in_thread(request)

        response, pieces = await self.begin(request)
        return await self.finish(response, pieces)

    async def exchange_in_thread(self, request: Request) -> Response:
        """Uses `http.client`, which can send any stored header."""
        connection = Connection(self.address, self.tls)

        def exchange() -> Response:
            with contextlib.closing(connection):
                return connection.exchange(request)

        self.expect(request, math.inf)
        self.stand_in = connection
        try:
            async with asyncio.timeout(None) as self.connector.opening:
                return await asyncio.to_thread(exchange)
        except TimeoutError:
            raise given_up(request) from None
        finally:
            connection.interrupt()
            self.stand_in = None
            self.connector.opening = None

    async def begin(self, request: Request) -> tuple[Response, AsyncIterator[bytes]]:
        if self.is_checked:
            try:
                return await self.send(request)
            except Unchecked:
                pass

        if self.address.cluster:
            with checking(self.address) as check:
                self.confirm(await self.finish(*await self.send(check)))
        return await self.send(request)

    async def finish(self, response: Response, pieces: AsyncIterator[bytes]) -> Response:
        response.body = b"".join([piece async for piece in pieces])
        return response

    def send(self, request: Request) -> Awaitable[tuple[Response, AsyncIterator[bytes]]]:
        if tracing.is_on(httpx.AsyncHTTPTransport.handle_async_request):
            return tracing.AsyncTransport(self.transmit, request).send()
        return self.transmit(request)

    async def transmit(self, request: Request) -> tuple[Response, AsyncIterator[bytes]]:
        self.is_reusable = False
        self.is_timed_out = False
        self.connector.request = request

        # Without `encoded`, yarl would resolve a key such as `..`.
        url = URL(self.address.origin + request.target, encoded=True)
        body = self.upload(request) if len(request.body) > PIECE_BYTES else request.body or None

        self.expect(request, request.seconds)
        try:
            self.message = message = await self.session.request(
                request.method, url, headers=request.fields, data=body, allow_redirects=False
            )
        except ERRORS as error:
            raise self.failure(request, TimeoutError() if self.is_timed_out else error) from None
        finally:
            self.deadline = math.inf

        self.received_at = time.monotonic()
        return Response.of(message.status, message.headers.items()), Body(self, request, message.content)

    async def upload(self, request: Request) -> AsyncIterator[bytes]:
        """Renews the deadline for each piece, so that a slow upload is not taken for silence."""
        for start in range(0, len(request.body), PIECE_BYTES):
            if self.deadline != math.inf:
                self.deadline = time.monotonic() + request.seconds
            yield request.body[start : start + PIECE_BYTES]

    async def receive(self, request: Request, content: aiohttp.StreamReader) -> bytes:
        self.expect(request, request.seconds)
        try:
            piece = await content.readany()
        except ERRORS as error:
            raise self.failure(request, TimeoutError() if self.is_timed_out else error) from None
        finally:
            self.deadline = math.inf

        self.received_at = time.monotonic()
        return piece

    def expect(self, request: Request, seconds: float) -> None:
        """Begins an operation that fails after `seconds`."""
        if self.is_interrupted:
            raise given_up(request)

        self.deadline = time.monotonic() + seconds
        self.set_timer()

    def set_timer(self) -> None:
        """A timer is not cheap. So it outlives its request, and serves later ones unless they need it sooner."""
        now = time.monotonic()
        due_at = min(self.deadline, now + self.waiter.patience()) if self.waiter else self.deadline
        if due_at >= self.timer_at:
            return

        if self.timer:
            self.timer.cancel()
        self.timer = self.loop.call_later(due_at - now, self.on_timer)
        self.timer_at = due_at

    def on_timer(self) -> None:
        self.timer_at = math.inf
        if time.monotonic() >= self.deadline:
            self.is_timed_out = True
            self.connector.abort()
            return

        if self.waiter:
            self.waiter.on_silence()
        self.set_timer()

    def interrupt(self) -> None:
        self.is_interrupted = True
        self.connector.abort()
        if self.stand_in:
            self.stand_in.interrupt()

    def close(self) -> None:
        """The socket is closed in the next iteration of the event loop."""
        self.interrupt()
        if self.timer:
            self.timer.cancel()
        if self.message:
            self.message.close()
        self.release()


class Body:
    """The pieces of a response. An async generator would cost more, and need closing."""

    def __init__(self, connection: AsyncConnection, request: Request, content: aiohttp.StreamReader) -> None:
        self.connection = connection
        self.request = request
        self.content = content

    def __aiter__(self) -> "Body":
        return self

    async def __anext__(self) -> bytes:
        connection = self.connection

        # An abort looks like the end of the stream, which would complete a body without a length.
        if connection.is_interrupted or connection.is_timed_out:
            raise connection.failure(self.request, TimeoutError())

        if self.content.at_eof() and not self.content.exception():
            connection.is_reusable = True
            raise StopAsyncIteration

        return await connection.receive(self.request, self.content)
