"""A TCP load balancer, such as a Kubernetes Service, whose connections a test can lose."""

import contextlib
import socket
import threading
from collections.abc import Iterator
from dataclasses import dataclass


@dataclass
class Link:
    """A connection through the balancer. A lost one swallows all data, as after the loss of a machine."""

    is_lost: bool
    has_swallowed: bool = False


class Balancer:
    def __init__(self, listener: socket.socket, port: int) -> None:
        self.listener = listener
        self.port = port
        self.url = f"https://127.0.0.1:{listener.getsockname()[1]}"
        self.links: list[Link] = []
        # Decides by the number of a new connection, from 0, whether it reaches the node.
        self.reaches_node = lambda number: True

    def lose_connections(self) -> list[Link]:
        lost = list(self.links)
        for link in lost:
            link.is_lost = True
        return lost

    def accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                near = self.listener.accept()[0]
                link = Link(is_lost=not self.reaches_node(len(self.links)))
                self.links.append(link)
                threading.Thread(target=self.serve, args=[link, near], daemon=True).start()

    def serve(self, link: Link, near: socket.socket) -> None:
        with near, socket.create_connection(("127.0.0.1", self.port)) as far:
            threading.Thread(target=respond, args=[link, far, near], daemon=True).start()
            for data in received(near):
                if link.is_lost:
                    link.has_swallowed = True
                else:
                    send(far, data)

            with contextlib.suppress(OSError):
                far.shutdown(socket.SHUT_RDWR)


def respond(link: Link, far: socket.socket, near: socket.socket) -> None:
    for data in received(far):
        if not link.is_lost:
            send(near, data)


def received(sock: socket.socket) -> Iterator[bytes]:
    with contextlib.suppress(OSError):
        while data := sock.recv(1 << 16):
            yield data


def send(sock: socket.socket, data: bytes) -> None:
    with contextlib.suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        sock.sendall(data)


@contextlib.contextmanager
def balancing(port: int) -> Iterator[Balancer]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        balancer = Balancer(listener, port)
        threading.Thread(target=balancer.accept, daemon=True).start()
        yield balancer
        listener.shutdown(socket.SHUT_RDWR)
