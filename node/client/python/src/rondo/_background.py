"""Short-lived threads, which a fork or the end of the program waits for."""

import atexit
import contextlib
import contextvars
import os
import threading
import time
from collections.abc import Callable, Iterator

from ._connections import BaseConnection

THREAD_NAME, THREAD_WAIT_SECONDS = "rondo", 3.0
# A fork or an exit lets routing go on for this long, and then interrupts it.
GRACE_SECONDS = 0.01

background_connections: set[BaseConnection] = set()


def in_background(work: Callable[[], object]) -> bool:
    """Starts the work in the caller's context, which has its trace. False if the process can have no further thread."""
    try:
        threading.Thread(target=contextvars.copy_context().run, args=[work], name=THREAD_NAME, daemon=True).start()
    except RuntimeError:
        return False
    return True


@contextlib.contextmanager
def expendable(connection: BaseConnection) -> Iterator[None]:
    """Lets a fork or an exit interrupt a request that no call waits for. Closes the connection afterwards."""
    background_connections.add(connection)
    try:
        yield
    finally:
        background_connections.discard(connection)
        connection.close()


def end_background() -> None:
    """A thread may hold a lock of the resolver or of OpenSSL. A forked child would inherit it, and an exit would free it."""
    deadline = time.monotonic() + THREAD_WAIT_SECONDS
    for thread in threading.enumerate():
        while thread.name == THREAD_NAME and thread.is_alive() and time.monotonic() < deadline:
            thread.join(GRACE_SECONDS)
            for connection in list(background_connections):
                connection.interrupt()


atexit.register(end_background)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=end_background, after_in_child=background_connections.clear)
