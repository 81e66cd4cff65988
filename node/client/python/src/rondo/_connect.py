"""Opens a TCP connection, in another thread if its caller must be able to give up."""

import socket
import threading

from ._background import in_background
from ._sockets import WAIT_SECONDS_MAX


class Connect:
    def __init__(self, host: str, port: int, seconds: float) -> None:
        self.target = host, port
        self.seconds = min(seconds, WAIT_SECONDS_MAX)
        self.changed = threading.Condition()
        self.outcome: socket.socket | Exception | None = None
        self.is_cancelled = False

    def run(self) -> socket.socket:
        return socket.create_connection(self.target, self.seconds)

    def start(self) -> None:
        # While Python shuts down, there are no new threads.
        if not in_background(self.work):
            self.work()

    def work(self) -> None:
        outcome: socket.socket | Exception
        try:
            outcome = self.run()
        except Exception as error:  # noqa: BLE001
            outcome = error

        with self.changed:
            self.outcome = outcome
            self.changed.notify()
            if self.is_cancelled:
                self.cancel()

    def take(self, timeout: float) -> socket.socket:
        """Raises `TimeoutError` if the thread has not finished in time."""
        with self.changed:
            self.changed.wait_for(lambda: self.outcome or self.is_cancelled, timeout)
            outcome, self.outcome = self.outcome, None

        if isinstance(outcome, socket.socket):
            return outcome
        if self.is_cancelled:
            raise ConnectionAbortedError
        raise outcome or TimeoutError

    def cancel(self) -> None:
        """Wakes the caller. A socket that it has not taken is closed, now or when it opens."""
        with self.changed:
            self.is_cancelled = True
            self.changed.notify()
            if isinstance(self.outcome, socket.socket):
                self.outcome.close()
            self.outcome = None
