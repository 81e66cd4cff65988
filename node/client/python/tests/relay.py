"""A proxy in front of a real node, at which a test decides on each request."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from types import SimpleNamespace

from cluster import Answer, Cluster


@dataclass
class Forward:
    """A request. Calling it passes it on."""

    method: str
    path: str
    headers: Message
    body: bytes
    send: Callable[[], Answer]

    def __call__(self) -> Answer:
        return self.send()


Decide = Callable[[int, Forward], Answer | None]


def answer(*lines: str, status: int = 200) -> Answer:
    """The response to a batch."""
    return Answer(SimpleNamespace(status=status, headers={}, read="\n".join(lines).encode))


@contextlib.contextmanager
def relay(cluster: Cluster, decide: Decide, on_probe: Callable[[], Answer | None] = answer) -> Iterator[str]:
    """Gives its address. `decide` gets the number of a request, from 0. If it returns `None`, the connection breaks.

    Requests for the table of owners come at any time, so they are refused and not counted. Nor are probes counted,
    which `on_probe` decides on.
    """
    numbers = count()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/v1/partitions":
                return self.send_error(403)
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
            forward = Forward(
                self.command,
                self.path,
                self.headers,
                body or b"",
                lambda: cluster.send(self.command, self.path, body, **self.headers),
            )
            decided = on_probe() if self.path == "/readyz" else decide(next(numbers), forward)
            if decided:
                self.send_response(decided.status)
                for name, value in decided.headers.items():
                    if name.lower() not in ("content-length", "transfer-encoding"):
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(decided.body)

        do_DELETE = do_HEAD = do_PATCH = do_POST = do_PUT = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextlib.contextmanager
def racing(cluster: Cluster, on_first: Decide, on_hedge: Decide) -> Iterator[Callable[[], list[str]]]:
    """Gives a function that returns two endpoints for the next call. Its hedge follows the arrival of its first attempt."""
    arrived = threading.Event()

    def arrive(number: int, forward: Forward) -> Answer | None:
        arrived.set()
        return on_first(number, forward)

    def endpoints() -> list[str]:
        arrived.clear()
        return [first, second]

    with (
        relay(cluster, arrive, lambda: None) as first,
        relay(cluster, on_hedge, lambda: answer() if arrived.is_set() else None) as second,
    ):
        yield endpoints


@contextlib.contextmanager
def silent() -> Iterator[tuple[str, int]]:
    """An address that takes connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener.getsockname()


@contextlib.contextmanager
def unreachable() -> Iterator[tuple[str, int]]:
    """An address that neither takes nor refuses a connection, because its queue is full."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as listener,
        socket.create_connection(listener.getsockname()),
    ):
        yield listener.getsockname()
