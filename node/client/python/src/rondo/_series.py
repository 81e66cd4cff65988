"""Numbers a process's writes, so that nodes can forget those that it has the answer to."""

import os
import secrets
from collections import defaultdict
from typing import NamedTuple

NUMBER_MAX = (1 << 32) - 1
POOLS = 1024


class Series(NamedTuple):
    """Writes of which each begins after the one before it was answered at its first attempt."""

    process: int
    pool: int
    name: str
    number: int

    def header(self) -> str | None:
        """The value of `Idempotency-Series`."""
        return f"{self.name}:{self.number}" if self.number else None


class IdleSeries:
    """The series without a write in progress. Each pool has at most as many as it has had writes at once.

    A row keeps a receipt of each series that has written it. So the writes of a key take theirs from one pool.
    """

    def __init__(self) -> None:
        self.pools: defaultdict[int, list[Series]] = defaultdict(list)

    def take(self, key: tuple[str, str] | None) -> Series:
        """`key` is `None` for a write of several keys. Such writes share a pool, or a row could meet them all."""
        pool = POOLS if key is None else hash(str(key)) % POOLS
        # The first write of a pool may be the only one. It stays outside any series, which protects it better in a partition.
        first_number = 1 if pool in self.pools else 0
        while True:
            try:
                series = self.pools[pool].pop()
            except IndexError:
                return Series(os.getpid(), pool, secrets.token_hex(8), first_number)
            # After a fork, the parent goes on with its series.
            if series.process == os.getpid():
                return series

    def give_back(self, series: Series) -> None:
        if series.number < NUMBER_MAX:
            self.pools[series.pool].append(series._replace(number=series.number + 1))
