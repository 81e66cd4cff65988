"""Gives a session of aiohttp a single TCP connection, and tells its owner what happens on that."""

import asyncio
import contextlib
import os
import ssl
import time
import weakref
from typing import Any

import aiohttp

from ._connections import BaseConnection
from ._http import Request
from ._sockets import is_readable

# This is longer than the pool keeps an idle connection.
KEEP_ALIVE_SECONDS = 75.0


class Connector(aiohttp.TCPConnector):
    def __init__(self, tls: ssl.SSLContext, owner: BaseConnection) -> None:
        resolver = aiohttp.ThreadedResolver()
        super().__init__(ssl=tls, resolver=resolver, use_dns_cache=False, keepalive_timeout=KEEP_ALIVE_SECONDS)
        # A strong reference would keep the owner's finalizer from running.
        self.owner: BaseConnection = weakref.proxy(owner)
        self.request: Request
        self.transport: asyncio.Transport | None = None
        # Cancels a wait for which there is no transport to abort.
        self.opening: asyncio.Timeout | None = None

    async def connect(self, *arguments: Any, **options: Any) -> aiohttp.connector.Connection:
        # aiohttp repeats a PUT or a DELETE if the connection breaks. That would hide that it may have been applied.
        if self.request.is_sent:
            raise aiohttp.ServerDisconnectedError

        # If the server has closed an idle connection, a write on it would be in doubt for nothing.
        if self.transport and is_stale(self.transport):
            self.abort()

        try:
            async with asyncio.timeout(None) as self.opening:
                connection = await super().connect(*arguments, **options)
        finally:
            self.opening = None

        is_new = connection.transport is not self.transport
        self.transport = connection.transport
        try:
            # The race that has interrupted the request may have concluded that it was never sent.
            if self.owner.is_interrupted:
                raise ConnectionAbortedError
            if is_new:
                self.owner.before_opening()
        except BaseException:
            # The transport stays open, so a check that follows uses it.
            connection.release()
            raise

        self.request.is_sent = True
        self.request.sent_at = time.monotonic()
        return connection

    def abort(self) -> None:
        """An orderly close of TLS would wait for a node that may be frozen."""
        if self.opening and not self.opening.expired():
            self.opening.reschedule(0)
        if self.transport:
            self.transport.abort()
            self.transport = None

    def __del__(self, _warnings: Any = None) -> None:
        """aiohttp would close the connection here, even in a forked child. `release` does that instead."""


def is_stale(transport: asyncio.Transport) -> bool:
    """The event loop may not have run since the server closed the connection."""
    if transport.is_closing():
        return True
    sock = transport.get_extra_info("socket")
    return sock is None or sock.fileno() < 0 or is_readable(sock)


def release(session: aiohttp.ClientSession, connector: Connector, loop: asyncio.AbstractEventLoop, pid: int) -> None:
    """Cleans up after a connection, also one that was never closed. It can run in any thread, and in a forked child."""
    session.detach()
    if os.getpid() == pid and connector.transport:
        # The loop may be closed already.
        with contextlib.suppress(RuntimeError):
            loop.call_soon_threadsafe(connector.abort)
