"""Numbers a process's writes, so that nodes can forget those that it has the answer to."""

import os
import secrets
from typing import NamedTuple

NUMBER_MAX = (1 << 32) - 1


class Series(NamedTuple):
    """Writes of which each begins after the one before it was answered at its first attempt."""

    process: int
    name: str
    number: int

    def header(self) -> str | None:
        """The value of `Idempotency-Series`. The first write has none, because it may be the only one."""
        return f"{self.name}:{self.number}" if self.number else None


class IdleSeries:
    """The series without a write in progress. There are at most as many as the client has had writes at once."""

    def __init__(self) -> None:
        self.idle: list[Series] = []

    def take(self) -> Series:
        while True:
            try:
                series = self.idle.pop()
            except IndexError:
                return Series(os.getpid(), secrets.token_hex(8), 0)
            # After a fork, the parent goes on with its series.
            if series.process == os.getpid():
                return series

    def give_back(self, series: Series) -> None:
        if series.number < NUMBER_MAX:
            self.idle.append(series._replace(number=series.number + 1))
