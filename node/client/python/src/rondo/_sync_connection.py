"""A connection for threads, with `http.client`.

urllib3 wraps that module. The client needs none of what it adds, which would cost a fifth of a call's CPU time.
"""

import socket
import ssl
import time
from collections.abc import Iterator
from functools import partial
from http.client import HTTPConnection, HTTPException, HTTPResponse

import httpx

from . import _tracing as tracing
from ._connect import Connect
from ._connections import BaseConnection, Unchecked, checking
from ._http import Address, Request, Response, bytes_of, text_of
from ._sockets import PIECE_BYTES, Socket, is_readable, wait_for

# A host name that cannot be encoded is a `UnicodeError`.
ERRORS = (OSError, UnicodeError, HTTPException)


class Connection(BaseConnection):
    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        super().__init__(address, tls)
        self.http = HTTPConnection(address.host, address.port)
        self.socket: Socket | None = None
        # The TCP connect that another thread makes for this connection.
        self.connecting: Connect | None = None

    def exchange(self, request: Request) -> Response:
        return self.finish(*self.begin(request))

    def begin(self, request: Request) -> tuple[Response, Iterator[bytes]]:
        """Sends a request, and returns the response before its body. Each new connection to a member is checked."""
        if self.is_checked:
            try:
                return self.send(request)
            except Unchecked:
                pass

        if self.address.cluster:
            self.check()
        return self.send(request)

    def finish(self, response: Response, pieces: Iterator[bytes]) -> Response:
        response.body = b"".join(pieces)
        return response

    def check(self) -> None:
        with checking(self.address) as request:
            self.confirm(self.finish(*self.send(request)))

    def send(self, request: Request) -> tuple[Response, Iterator[bytes]]:
        if tracing.is_on(httpx.HTTPTransport.handle_request):
            return tracing.Transport(self.transmit, request).send()
        return self.transmit(request)

    def transmit(self, request: Request) -> tuple[Response, Iterator[bytes]]:
        self.is_reusable = False
        try:
            # If the server has closed an idle connection, a write on it would be in doubt for nothing.
            sock = self.socket
            if not sock or is_readable(sock.sock):
                sock = self.open(request.seconds)

            sock.seconds = request.seconds
            self.write(sock, request)
            message = self.http.getresponse()
        except ERRORS as error:
            raise self.failure(request, error) from None

        # http.client reads each byte of a header as one character.
        received = message.headers.raw_items()
        fields = [(name, text if text.isascii() else text_of(text.encode("latin-1"))) for name, text in received]
        return Response.of(message.status, fields), self.pieces(sock, request, message)

    def write(self, sock: Socket, request: Request) -> None:
        self.http.putrequest(request.method, request.target, skip_host=True, skip_accept_encoding=True)
        for name, text in request.fields.items():
            self.http.putheader(name, bytes_of(text))
        self.http.endheaders(request.body or None)

        request.is_sent = True
        request.sent_at = time.monotonic()
        try:
            sock.flush()
        except TimeoutError:
            raise
        except OSError:
            # A server can refuse a request, and close the connection, before it has read the body.
            pass

    def pieces(self, sock: Socket, request: Request, message: HTTPResponse) -> Iterator[bytes]:
        # A watch changes its timeout once it has the head.
        sock.seconds = request.seconds
        try:
            if message.length is None:
                yield from iter(partial(message.read1, PIECE_BYTES), b"")
            else:
                yield message.read()
        except ERRORS as error:
            raise self.failure(request, error) from None

        self.is_reusable = True
        if not self.http.sock:
            self.close()

    def open(self, seconds: float) -> Socket:
        self.close()
        self.before_opening()

        self.socket = Socket(self.connect(seconds), self, seconds)
        self.socket.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.address.is_tls:
            self.socket.start_tls(self.tls, self.address.host)

        self.http.sock = self.socket
        return self.socket

    def connect(self, seconds: float) -> socket.socket:
        connect = Connect(self.address.host, self.address.port, seconds)
        if not self.waiter:
            return connect.run()

        # A name lookup or a TCP connect cannot be interrupted. So a caller that may hedge leaves them to a thread.
        self.connecting = connect
        try:
            connect.start()
            return wait_for(self, seconds, connect.take)
        finally:
            self.connecting = None
            connect.cancel()

    def interrupt(self) -> None:
        self.is_interrupted = True
        if connecting := self.connecting:
            connecting.cancel()
        if sock := self.socket:
            sock.shut_down()

    def close(self) -> None:
        """Sends nothing of its own, so a forked child can close its copy."""
        self.http.close()
        if sock := self.socket:
            self.socket = None
            sock.sock.close()
