"""The client for threads."""

import os
import threading
import time
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from functools import partial
from typing import Self, Unpack, cast

import httpx

from . import _calls as calls
from ._batch import Batch, carry_out
from ._calls import AddOptions, GetOptions, Level, PatchOptions, PutOptions, RequestOptions, WriteOptions
from ._idempotency import IdempotencyOptions
from ._indexes import Index, IndexOptions, add_index, drop_index, indexes
from ._locks import Holder, Lock
from ._nodes import Attempt, Nodes, Plan, Reply, Settings, T
from ._pools import Pool, Pools, Use
from ._racing import ThreadRace
from ._ranges import (
    DeleteManyOptions,
    Listing,
    ListOptions,
    PageOptions,
    delete_all,
    delete_many,
    names_in,
    warn_of_skipped,
)
from ._results import Result
from ._routing import Name
from ._sync_connection import Connection
from ._transaction import transact, transaction
from ._values import Entry, Head, Item, Page, Version
from ._watch import Event, Watch, WatchOptions


class Client:
    """A connection to a cluster, which threads and forked processes can share."""

    def __init__(self, endpoints: str | Sequence[str] | None = None, **settings: Unpack[Settings]) -> None:
        self._nodes = Nodes(endpoints, settings)
        self._pools = Pools(partial(Pool[Connection], credentials=self._nodes.credentials, connect=Connection))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        for pool in self._pools.end():
            pool.close()

    def get(
        self,
        bucket: str,
        key: str,
        *,
        r: Level = None,
        after: Version | None = None,
        field: str = "",
        **options: Unpack[GetOptions],
    ) -> Entry:
        """Reads a key, or the `field` of its JSON, such as `/a/b`. With `after`, the result is not older than that version."""
        return self._run(calls.get(self._nodes, bucket, key, r, after, field, options))

    def head(
        self, bucket: str, key: str, *, r: Level = None, after: Version | None = None, **options: Unpack[RequestOptions]
    ) -> Head:
        """Reads what a key has, without its data."""
        return self._run(calls.head(self._nodes, bucket, key, r, after, options))

    def put(self, bucket: str, key: str, value: object, **options: Unpack[PutOptions]) -> Version:
        """Stores bytes, text, a `Value`, or anything else as JSON."""
        return self._run(calls.write(self._nodes, calls.put(bucket, key, value, options)))

    def delete(self, bucket: str, key: str, **options: Unpack[WriteOptions]) -> Version:
        """Deletes a key. It need not exist."""
        return self._run(calls.write(self._nodes, calls.delete(bucket, key, options)))

    def update(
        self, bucket: str, key: str, change: Callable[[Entry], object], **options: Unpack[IdempotencyOptions]
    ) -> Entry:
        """Stores what `change` makes of the key. Calls it again if another client has written meanwhile."""
        return self._run(calls.update(self._nodes, bucket, key, change, options))

    def patch(self, bucket: str, key: str, changes: Mapping[str, object], **options: Unpack[PatchOptions]) -> Version:
        """Sets fields of a JSON document, and removes those that are `None` (RFC 7396)."""
        return self._run(calls.write(self._nodes, calls.patch(bucket, key, changes, options)))

    def json_patch(
        self, bucket: str, key: str, steps: Sequence[Mapping[str, object]], **options: Unpack[PatchOptions]
    ) -> Version:
        """Applies all steps of a JSON Patch (RFC 6902) in a linearizable bucket, or none and raises `ConditionFailed`."""
        return self._run(calls.write(self._nodes, calls.json_patch(bucket, key, steps, options)))

    def add(self, bucket: str, key: str, amount: int = 1, **options: Unpack[AddOptions]) -> int:
        """Adds to a number, or to one in a `field`, and returns the sum. Beyond `min` or `max`, raises `ConditionFailed`."""
        return self._run(calls.add(self._nodes, bucket, key, amount, options))

    def renew(
        self, bucket: str, key: str, ttl: int | str | timedelta, **options: Unpack[WriteOptions]
    ) -> Version | None:
        """Gives a value a new lifetime, counted from now. Returns `None` if the key has no value."""
        return self._run(calls.renew(self._nodes, bucket, key, ttl, options))

    def batch(self, batch: Batch, **options: Unpack[IdempotencyOptions]) -> list[Entry]:
        """Carries out many calls in few requests. It is no transaction. Raises `BatchFailed` if any call fails."""
        return self._run(carry_out(self._nodes, batch, options))

    def transaction(self, calls: Batch, **options: Unpack[IdempotencyOptions]) -> list[Entry]:
        """Carries out all calls or none, in linearizable buckets. If all are `get`, they read at one instant."""
        return self._run(transaction(self._nodes, calls, options))

    def transact(self, keys: Iterable[Name], decide: Callable[..., Batch | None]) -> list[Entry]:
        """Passes an `Entry` for each key to `decide`. Commits its calls if no key has changed, or begins again."""
        return self._run(transact(self._nodes, keys, decide))

    def delete_many(self, bucket: str, prefix: str, **options: Unpack[DeleteManyOptions]) -> int:
        """Deletes the keys with a prefix. Returns how many the last attempt has deleted."""
        return self._run(delete_many(self._nodes, bucket, prefix, options))

    def delete_all(self, bucket: str, **options: Unpack[DeleteManyOptions]) -> int:
        """Like `delete_many`, for all keys of a bucket. A strict bucket refuses an empty prefix for that."""
        return self._run(delete_all(self._nodes, bucket, options))

    def count(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> int:
        """Counts the keys and folders of a listing, or the hits in an `index`, without fetching them."""
        hits, skipped = self._run(Listing(self._nodes, bucket, prefix, options).count())
        warn_of_skipped(skipped, bucket, options)
        return hits

    def indexes(self, bucket: str) -> list[Index]:
        """Returns the indexes of a bucket, by name."""
        return self._run(indexes(self._nodes, bucket))

    def add_index(self, bucket: str, name: str, fields: str | Sequence[str], **options: Unpack[IndexOptions]) -> Index:
        """Adds an index of one to three JSON Pointers. Another one of this name is refused, unless `replace` is set."""
        return self._run(add_index(self._nodes, bucket, name, fields, options))

    def drop_index(self, bucket: str, name: str) -> Index:
        """Drops one index, and returns it."""
        return self._run(drop_index(self._nodes, bucket, name))

    def request(
        self, method: str, path: str, body: object = None, *, headers: Mapping[str, str] | None = None
    ) -> Reply:
        """Sends a request to any route. A write is not repeated once it may have been carried out."""
        return self._run(calls.request(self._nodes, method, path, body, headers))

    def pages(self, bucket: str, prefix: str = "", **options: Unpack[PageOptions]) -> Iterator[Page]:
        """Lists keys and folders, or the hits in an `index`. There is at least one page, and any can be empty."""
        listing = Listing(self._nodes, bucket, prefix, options)
        while listing.left > 0:
            yield self._run(listing.page())

    def items(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> Iterator[Item]:
        """Lists keys with their values, in byte order or in that of an `index`."""
        for page in self.pages(bucket, prefix, values=True, **options):
            warn_of_skipped(page.skipped, bucket, options)
            yield from page.items

    def keys(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> Iterator[str]:
        """Lists keys in byte order, or in that of an `index`. With a `delimiter`, folders are among them."""
        for page in self.pages(bucket, prefix, **options):
            warn_of_skipped(page.skipped, bucket, options)
            yield from names_in(page, options)

    def watch(self, bucket: str, prefix: str = "", **options: Unpack[WatchOptions]) -> Generator[Event, None, None]:
        """Reports writes. Goes on at another node if one fails, or sends nothing for `silence` seconds."""
        watch = Watch(self._nodes, bucket, prefix, options)
        attempt = watch.attempt()
        while True:
            result: Result = None
            process, pool = os.getpid(), self._pools.of(Use.WATCHES)
            try:
                with pool.turn(attempt) as request, pool.lend(request) as connection:
                    response, pieces = connection.begin(request)
                    if 200 <= response.status < 300:
                        watch.begin(request, response)
                        for piece in pieces:
                            yield from watch.read(piece)
                            if watch.has_ended:
                                return
                            # A forked child must not take events from its parent's connection.
                            if os.getpid() != process:
                                break
                    else:
                        result = watch.attempts.excused(connection.finish(response, pieces))
            except httpx.TransportError as error:
                result = error
            time.sleep(watch.attempts.fail(result))

    @contextmanager
    def lock(
        self, name: str, *, ttl: int = 30, wait: float = 0, hold: float = 0, bucket: str = "locks"
    ) -> Iterator[Lock]:
        """Holds a lock during a block. Raises `Locked` after `wait` seconds, and `LockLost` at the end of the block."""
        holder, ended = Holder(self._nodes, name, ttl, hold, bucket), threading.Event()

        def renew() -> None:
            while not ended.wait(holder.interval):
                self._run(holder.renew(), Use.LOCKS)

        renewing = threading.Thread(target=renew, daemon=True)
        try:
            self._run(holder.take(wait))
            renewing.start()
            yield holder.lock
            holder.check()
        finally:
            ended.set()
            if renewing.is_alive():
                renewing.join()
            self._run(holder.free(), Use.LOCKS)

    def _run(self, plan: Plan[T], use: Use = Use.CALLS) -> T:
        result: object = None
        while True:
            try:
                step = plan.send(result)
            except StopIteration as end:
                return cast(T, end.value)
            if isinstance(step, Attempt):
                result = self._send(step, use)
            elif isinstance(step, Awaitable):
                raise TypeError("only an AsyncClient can call an async function")
            else:
                time.sleep(step)

    def _send(self, attempt: Attempt, use: Use) -> Result:
        pool = self._pools.of(use)
        try:
            with pool.turn(attempt) as request:
                if attempt.race:
                    return ThreadRace(pool, attempt.race, request).run()
                with pool.lend(request) as connection:
                    return connection.exchange(request)
        except httpx.TransportError as error:
            return error
