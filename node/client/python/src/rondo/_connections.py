"""Transports of httpx, each for one address and one request at a time. They raise `httpx.TransportError`.

Instrumentation such as that of OpenTelemetry wraps these transports. An `httpx.Client` would only add cookies,
redirects and CPU time. Bodies are read raw, so a value that was stored with a `Content-Encoding` stays encoded.
"""

import contextlib
import socket
import ssl
import time
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

import httpx

from ._http import Address, Request, Response

# A member that takes longer to confirm its cluster is not worth the saved hop.
CHECK_SECONDS = 1.0
# The pool decides how long a connection may be idle.
LIMITS = httpx.Limits(keepalive_expiry=None)


class Abandoned(httpx.ReadTimeout):
    """The client has stopped waiting for an attempt."""

    def __init__(self) -> None:
        super().__init__("another node responded first, or the client is closed")


class Unchecked(httpx.ConnectError):
    """The transport was about to open a connection to a member that it has not checked."""


@contextlib.contextmanager
def checking(member: Address) -> Iterator[Request]:
    """Asks whether a ready member of the cluster listens at the address. Anything could, so it gets no access token."""
    try:
        yield Request(member, "GET", "/readyz", {}, b"", CHECK_SECONDS)
    except Abandoned:
        raise
    except httpx.TransportError as error:
        # The caller's own request has not been sent.
        kind = httpx.ConnectTimeout if isinstance(error, httpx.TimeoutException) else httpx.ConnectError
        raise kind(str(error)) from None


class BaseConnection:
    """What both kinds share. A connection opens with its first request."""

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        self.address, self.tls = address, tls
        self.is_checked = self.is_interrupted = False
        # Whether the last response was read to its end.
        self.is_reusable = False
        self.received_at = self.idle_until = 0.0

    def confirm(self, response: Response) -> None:
        if response.status != 200 or not self.address.is_confirmed_by(response):
            raise httpx.ConnectError("no member of the cluster is ready")
        self.is_checked = True

    def admit(self, step: str) -> None:
        """Runs at each step of a request, as the `trace` extension of httpx, and stops what must not be sent."""
        if step == "connection.connect_tcp.started" and self.is_checked:
            self.is_checked = False
            raise Unchecked("the member closed the connection")
        if step == "http11.send_request_headers.started" and self.is_interrupted:
            raise Abandoned


class Connection(BaseConnection):
    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        super().__init__(address, tls)
        self.transport = httpx.HTTPTransport(tls, limits=LIMITS)
        self.sock: socket.socket | None = None

    def exchange(self, request: Request) -> Response:
        return self.finish(self.begin(request))

    def begin(self, request: Request) -> httpx.Response:
        """Sends a request, and returns the response before its body. Each new connection to a member is checked."""
        if self.is_checked:
            with contextlib.suppress(Unchecked):
                return self.send(request)
        if self.address.cluster:
            self.check()
        return self.send(request)

    def check(self) -> None:
        with checking(self.address) as request:
            self.confirm(self.finish(self.send(request)))

    def send(self, request: Request) -> httpx.Response:
        self.is_reusable = False
        request.message.extensions["trace"] = self.on_step
        return self.transport.handle_request(request.message)

    def finish(self, message: httpx.Response) -> Response:
        return Response.of(message, b"".join(self.pieces(message)))

    def pieces(self, message: httpx.Response) -> Iterator[bytes]:
        for piece in message.iter_raw():
            self.received_at = time.monotonic()
            yield piece
        self.is_reusable = True

    def on_step(self, step: str, details: Mapping[str, Any]) -> None:
        self.admit(step)
        if step in ("connection.connect_tcp.complete", "connection.start_tls.complete"):
            self.note(details["return_value"].get_extra_info("socket"))

    def note(self, sock: socket.socket) -> None:
        """Keeps the socket for `interrupt`. A handshake takes over the plain socket, so that one needs a duplicate."""
        if self.sock:
            self.sock.close()
        self.sock = sock.dup() if self.address.is_tls and not isinstance(sock, ssl.SSLSocket) else sock
        if self.is_interrupted:
            self.interrupt()

    def interrupt(self) -> None:
        """Makes the request of another thread fail. Closing would free a descriptor on which that thread still waits."""
        self.is_interrupted = True
        if sock := self.sock:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)

    def close(self) -> None:
        """Sends nothing of its own, so a forked child can close its copy."""
        self.transport.close()
        if self.sock:
            self.sock.close()


class AsyncConnection(BaseConnection):
    """Has the methods of `Connection`. With asyncio, httpx lets errors of TLS through as `OSError`."""

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        super().__init__(address, tls)
        self.transport = httpx.AsyncHTTPTransport(tls, limits=LIMITS)

    async def exchange(self, request: Request) -> Response:
        return await self.finish(await self.begin(request))

    async def begin(self, request: Request) -> httpx.Response:
        if self.is_checked:
            with contextlib.suppress(Unchecked):
                return await self.send(request)
        if self.address.cluster:
            with checking(self.address) as check:
                self.confirm(await self.finish(await self.send(check)))
        return await self.send(request)

    async def send(self, request: Request) -> httpx.Response:
        self.is_reusable = False
        request.message.extensions["trace"] = self.on_step
        try:
            return await self.transport.handle_async_request(request.message)
        except OSError as error:
            raise httpx.ReadError(str(error)) from None

    async def finish(self, message: httpx.Response) -> Response:
        return Response.of(message, b"".join([piece async for piece in self.pieces(message)]))

    async def pieces(self, message: httpx.Response) -> AsyncIterator[bytes]:
        try:
            async for piece in message.aiter_raw():
                self.received_at = time.monotonic()
                yield piece
        except OSError as error:
            raise httpx.ReadError(str(error)) from None
        self.is_reusable = True

    async def on_step(self, step: str, _: object) -> None:
        self.admit(step)

    async def close(self) -> None:
        """Also makes the request of another task fail."""
        self.is_interrupted = True
        await self.transport.aclose()
