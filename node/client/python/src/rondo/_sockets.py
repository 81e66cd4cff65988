"""A blocking socket whose thread can do other work while it waits. That is why a call needs no second thread."""

import contextlib
import io
import select
import socket
import ssl
import time
from collections.abc import Callable
from typing import Any, TypeVar

from ._connections import BaseConnection

# Up to this size, the head and the body of a request go out in one system call.
JOINED_BYTES_MAX = 64 << 10
# TLS reports no progress within one write, so a slow upload of a larger piece could be taken for silence.
PIECE_BYTES = 64 << 10
# A timeout of zero would make the socket non-blocking, and an infinite one is an error.
WAIT_SECONDS_MIN, WAIT_SECONDS_MAX = 0.001, 86_400.0

T = TypeVar("T")


def is_readable(sock: socket.socket) -> bool:
    # Windows has no `poll`, and elsewhere `select` refuses high descriptors.
    if not hasattr(select, "poll"):
        return bool(select.select([sock], [], [], 0)[0])

    poll = select.poll()
    poll.register(sock, select.POLLIN)
    return bool(poll.poll(0))


def wait_for(owner: BaseConnection, seconds: float, operation: Callable[[float], T]) -> T:
    """Repeats an operation that takes a timeout, for up to `seconds`. The owner's waiter runs in between."""
    deadline = time.monotonic() + seconds
    while True:
        if owner.is_interrupted:
            raise ConnectionAbortedError

        patience = owner.waiter.patience() if owner.waiter else seconds
        timeout = min(patience, deadline - time.monotonic(), WAIT_SECONDS_MAX)
        try:
            return operation(max(timeout, WAIT_SECONDS_MIN))
        except TimeoutError:
            if time.monotonic() >= deadline:
                raise

        if owner.waiter:
            owner.waiter.on_silence()


class Socket:
    """Has the methods of a socket that http.client uses. Each operation fails after `seconds` without progress."""

    def __init__(self, sock: socket.socket, owner: BaseConnection, seconds: float) -> None:
        self.sock = sock
        self.owner = owner
        self.seconds = seconds
        self.queued: list[bytes] = []

    def run(self, operation: Callable[..., T], *arguments: object) -> T:
        def within(timeout: float) -> T:
            self.sock.settimeout(timeout)
            return operation(*arguments)

        return wait_for(self.owner, self.seconds, within)

    def start_tls(self, tls: ssl.SSLContext, host: str) -> None:
        self.sock = tls.wrap_socket(self.sock, server_hostname=host, do_handshake_on_connect=False)
        self.run(self.sock.do_handshake)

    def sendall(self, data: bytes) -> None:
        """Nothing is sent before `flush`."""
        self.queued.append(data)

    def flush(self) -> None:
        queued, self.queued = self.queued, []
        if sum(map(len, queued)) <= JOINED_BYTES_MAX:
            queued = [b"".join(queued)]

        for data in queued:
            rest = memoryview(data)
            while rest:
                sent = self.run(self.sock.send, rest[:PIECE_BYTES])
                rest = rest[sent:]

    def receive_into(self, buffer: Any) -> int:
        received = self.run(self.sock.recv_into, buffer)

        # An interruption looks like the end of the stream, which would complete a body without a length.
        if not received and self.owner.is_interrupted:
            raise ConnectionAbortedError

        self.owner.received_at = time.monotonic()
        return received

    def makefile(self, _mode: str) -> io.BufferedReader:
        return io.BufferedReader(Reader(self))

    def close(self) -> None:
        """http.client calls this after the head of a connection's last response, while the body is still unread."""

    def shut_down(self) -> None:
        """Wakes the thread that waits. Closing instead would free a descriptor which that thread still uses."""
        with contextlib.suppress(OSError):
            socket.socket.shutdown(self.sock, socket.SHUT_RDWR)


class Reader(io.RawIOBase):
    def __init__(self, source: Socket) -> None:
        self.source = source

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        return self.source.receive_into(buffer)
