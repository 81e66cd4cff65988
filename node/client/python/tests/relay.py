"""A proxy in front of a real node, at which a test decides on each request."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count

from cluster import Answer, Cluster

Forward = Callable[[], Answer]


@contextlib.contextmanager
def relay(cluster: Cluster, decide: Callable[[int, Forward], Answer | None]) -> Iterator[str]:
    """Gives its address. `decide` gets the number of a request, from 0. If it returns `None`, the connection breaks."""
    numbers = count()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = self.rfile.read(int(self.headers.get("Content-Length", 0))) or None
            if answer := decide(next(numbers), lambda: cluster.send(self.command, self.path, body, **self.headers)):
                self.send_response(answer.status)
                for name, value in answer.headers.items():
                    if name.lower() not in ("content-length", "transfer-encoding"):
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(answer.body)

        do_DELETE = do_HEAD = do_POST = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()
