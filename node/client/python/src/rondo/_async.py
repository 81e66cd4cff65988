"""The client for asyncio."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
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
from ._pools import AsyncPool, Pools, Use
from ._racing import TaskRace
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
from ._transaction import Decide, transact, transaction
from ._values import Entry, Head, Item, Page, Version
from ._watch import Event, Watch, WatchOptions


class AsyncClient:
    """A connection to a cluster, which tasks can share."""

    def __init__(self, endpoints: str | Sequence[str] | None = None, **settings: Unpack[Settings]) -> None:
        # aiohttp takes long to import, and a program with only a `Client` does not need it.
        from ._async_connection import AsyncConnection

        self._nodes = Nodes(endpoints, settings)
        new_pool = partial(AsyncPool[AsyncConnection], credentials=self._nodes.credentials, connect=AsyncConnection)
        self._pools = Pools(new_pool, asyncio.get_running_loop)
        self._freeing: set[asyncio.Task[None]] = set()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if freeing := [task for task in self._freeing if task.get_loop() is asyncio.get_running_loop()]:
            await asyncio.wait(freeing)
        for pool in self._pools.end():
            pool.close()

        # The event loop closes the sockets in its next iteration.
        await asyncio.sleep(0)

    async def get(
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
        return await self._run(calls.get(self._nodes, bucket, key, r, after, field, options))

    async def head(
        self, bucket: str, key: str, *, r: Level = None, after: Version | None = None, **options: Unpack[RequestOptions]
    ) -> Head:
        """Reads what a key has, without its data."""
        return await self._run(calls.head(self._nodes, bucket, key, r, after, options))

    async def put(self, bucket: str, key: str, value: object, **options: Unpack[PutOptions]) -> Version:
        """Stores bytes, text, a `Value`, or anything else as JSON."""
        return await self._run(calls.write(self._nodes, calls.put(bucket, key, value, options)))

    async def delete(self, bucket: str, key: str, **options: Unpack[WriteOptions]) -> Version:
        """Deletes a key. It need not exist."""
        return await self._run(calls.write(self._nodes, calls.delete(bucket, key, options)))

    async def update(
        self, bucket: str, key: str, change: Callable[[Entry], object], **options: Unpack[IdempotencyOptions]
    ) -> Entry:
        """Stores what `change`, which may be async, makes of the key. Calls it again after a concurrent write."""
        return await self._run(calls.update(self._nodes, bucket, key, change, options))

    async def patch(
        self, bucket: str, key: str, changes: Mapping[str, object], **options: Unpack[PatchOptions]
    ) -> Version:
        """Sets fields of a JSON document, and removes those that are `None` (RFC 7396)."""
        return await self._run(calls.write(self._nodes, calls.patch(bucket, key, changes, options)))

    async def json_patch(
        self, bucket: str, key: str, steps: Sequence[Mapping[str, object]], **options: Unpack[PatchOptions]
    ) -> Version:
        """Applies all steps of a JSON Patch (RFC 6902) in a linearizable bucket, or none and raises `ConditionFailed`."""
        return await self._run(calls.write(self._nodes, calls.json_patch(bucket, key, steps, options)))

    async def add(self, bucket: str, key: str, amount: int = 1, **options: Unpack[AddOptions]) -> int:
        """Adds to a number, or to one in a `field`, and returns the sum. Beyond `min` or `max`, raises `ConditionFailed`."""
        return await self._run(calls.add(self._nodes, bucket, key, amount, options))

    async def renew(
        self, bucket: str, key: str, ttl: int | str | timedelta, **options: Unpack[WriteOptions]
    ) -> Version | None:
        """Gives a value a new lifetime, counted from now. Returns `None` if the key has no value."""
        return await self._run(calls.renew(self._nodes, bucket, key, ttl, options))

    async def batch(self, batch: Batch, **options: Unpack[IdempotencyOptions]) -> list[Entry]:
        """Carries out many calls in few requests. It is no transaction. Raises `BatchFailed` if any call fails."""
        return await self._run(carry_out(self._nodes, batch, options))

    async def transaction(self, calls: Batch, **options: Unpack[IdempotencyOptions]) -> list[Entry]:
        """Carries out all calls or none, in linearizable buckets. If all are `get`, they read at one instant."""
        return await self._run(transaction(self._nodes, calls, options))

    async def transact(self, keys: Iterable[Name], decide: Decide) -> list[Entry]:
        """Passes an `Entry` for each key to `decide`, which may be async. Commits its calls if no key has changed, or begins again."""
        return await self._run(transact(self._nodes, keys, decide))

    async def delete_many(self, bucket: str, prefix: str, **options: Unpack[DeleteManyOptions]) -> int:
        """Deletes the keys with a prefix. Returns how many the last attempt has deleted."""
        return await self._run(delete_many(self._nodes, bucket, prefix, options))

    async def delete_all(self, bucket: str, **options: Unpack[DeleteManyOptions]) -> int:
        """Like `delete_many`, for all keys of a bucket. A strict bucket refuses an empty prefix for that."""
        return await self._run(delete_all(self._nodes, bucket, options))

    async def count(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> int:
        """Counts the keys and folders of a listing, or the hits in an `index`, without fetching them."""
        hits, skipped = await self._run(Listing(self._nodes, bucket, prefix, options).count())
        warn_of_skipped(skipped, bucket, options)
        return hits

    async def indexes(self, bucket: str) -> list[Index]:
        """Returns the indexes of a bucket, by name."""
        return await self._run(indexes(self._nodes, bucket))

    async def add_index(
        self, bucket: str, name: str, fields: str | Sequence[str], **options: Unpack[IndexOptions]
    ) -> Index:
        """Adds an index of one to three JSON Pointers. Another one of this name is refused, unless `replace` is set."""
        return await self._run(add_index(self._nodes, bucket, name, fields, options))

    async def drop_index(self, bucket: str, name: str) -> Index:
        """Drops one index, and returns it."""
        return await self._run(drop_index(self._nodes, bucket, name))

    async def request(
        self, method: str, path: str, body: object = None, *, headers: Mapping[str, str] | None = None
    ) -> Reply:
        """Sends a request to any route. A write is not repeated once it may have been carried out."""
        return await self._run(calls.request(self._nodes, method, path, body, headers))

    async def pages(self, bucket: str, prefix: str = "", **options: Unpack[PageOptions]) -> AsyncIterator[Page]:
        """Lists keys and folders, or the hits in an `index`. There is at least one page, and any can be empty."""
        listing = Listing(self._nodes, bucket, prefix, options)
        while listing.left > 0:
            yield await self._run(listing.page())

    async def items(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> AsyncIterator[Item]:
        """Lists keys with their values, in byte order or in that of an `index`."""
        async for page in self.pages(bucket, prefix, values=True, **options):
            warn_of_skipped(page.skipped, bucket, options)
            for item in page.items:
                yield item

    async def keys(self, bucket: str, prefix: str = "", **options: Unpack[ListOptions]) -> AsyncIterator[str]:
        """Lists keys in byte order, or in that of an `index`. With a `delimiter`, folders are among them."""
        async for page in self.pages(bucket, prefix, **options):
            warn_of_skipped(page.skipped, bucket, options)
            for key in names_in(page, options):
                yield key

    async def watch(
        self, bucket: str, prefix: str = "", **options: Unpack[WatchOptions]
    ) -> AsyncGenerator[Event, None]:
        """Reports writes. Goes on at another node if one fails, or sends nothing for `silence` seconds."""
        watch = Watch(self._nodes, bucket, prefix, options)
        attempt = watch.attempt()
        while True:
            result: Result = None
            pool = self._pools.of(Use.WATCHES)
            try:
                with await pool.turn(attempt) as request, pool.lend(request) as connection:
                    response, pieces = await connection.begin(request)
                    if 200 <= response.status < 300:
                        watch.begin(request, response)
                        async for piece in pieces:
                            for event in watch.read(piece):
                                yield event
                            if watch.has_ended:
                                return
                    else:
                        result = watch.attempts.excused(await connection.finish(response, pieces))
            except httpx.TransportError as error:
                result = error
            await asyncio.sleep(watch.attempts.fail(result))

    @asynccontextmanager
    async def lock(
        self, name: str, *, ttl: int = 30, wait: float = 0, hold: float = 0, bucket: str = "locks"
    ) -> AsyncIterator[Lock]:
        """Holds a lock during a block. Raises `Locked` after `wait` seconds, and `LockLost` at the end of the block."""
        holder, ended = Holder(self._nodes, name, ttl, hold, bucket), asyncio.Event()

        async def renew() -> None:
            while not ended.is_set():
                try:
                    await asyncio.wait_for(ended.wait(), holder.interval)
                except TimeoutError:
                    await self._run(holder.renew(), Use.LOCKS)

        async def free() -> None:
            if renewing:
                await asyncio.wait([renewing])
            await self._run(holder.free(), Use.LOCKS)

        renewing: asyncio.Task[None] | None = None
        try:
            await self._run(holder.take(wait))
            renewing = asyncio.create_task(renew())
            yield holder.lock
            holder.check()
        finally:
            ended.set()
            # A task of its own goes on if the caller is cancelled now.
            self._freeing.add(freeing := asyncio.create_task(free()))
            freeing.add_done_callback(self._freeing.discard)
            await asyncio.shield(freeing)

    async def _run(self, plan: Plan[T], use: Use = Use.CALLS) -> T:
        result: object = None
        while True:
            try:
                step = plan.send(result)
            except StopIteration as end:
                return cast(T, end.value)
            if isinstance(step, Attempt):
                result = await self._send(step, use)
            else:
                result = await (step if isinstance(step, Awaitable) else asyncio.sleep(step))

    async def _send(self, attempt: Attempt, use: Use) -> Result:
        pool = self._pools.of(use)
        try:
            with await pool.turn(attempt) as request:
                if attempt.race:
                    return await TaskRace(pool, attempt.race, request).run()
                with pool.lend(request) as connection:
                    return await connection.exchange(request)
        except httpx.TransportError as error:
            return error
