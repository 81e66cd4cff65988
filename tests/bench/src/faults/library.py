"""The workload through the Python client, with its default settings. `python.rs` starts this with a plan in JSON.

It prints an empty line when it is prepared, begins when it reads a line, and prints its samples in JSON.
"""

import asyncio
import json
import sys
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from typing import NamedTuple

import rondo


@dataclass
class Plan:
    endpoints: str
    kinds: list[str]
    ticks: int
    rate: int
    timeout_s: float
    keys: int
    page_keys: int
    value: str


class Sample(NamedTuple):
    offset_s: float
    lag_ms: float
    latency_ms: float
    error: str | None


async def found(entry: Awaitable[rondo.Entry]) -> None:
    if not await entry:
        raise LookupError("nothing was found")


async def listed(items: AsyncIterator[object]) -> None:
    if not [item async for item in items]:
        raise LookupError("nothing was found")


class Workload:
    def __init__(self, db: rondo.AsyncClient, plan: Plan) -> None:
        self.db = db
        self.plan = plan
        self.prefix = uuid.uuid4().hex
        self.versions: list[rondo.Version] = []

    async def prepare(self) -> None:
        for tick in range(self.plan.ticks):
            self.versions.append(await self.db.put("matched", f"{self.prefix}.{tick}", "x"))

    def send(self, kind: str, tick: int) -> Awaitable[object]:
        db = self.db
        plan = self.plan
        key = f"{self.prefix}.{tick}"
        stored = str(tick % plan.keys)
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "Get": lambda: found(db.get("read", stored)),
            "LinearizableGet": lambda: found(db.get("registers", stored)),
            "Group": lambda: listed(db.items("rooms~grouped", f"{stored}/", limit=plan.page_keys)),
            "List": lambda: listed(db.keys("read", limit=plan.page_keys)),
            "Query": lambda: listed(db.keys("orders", index="customer", eq=stored, limit=plan.page_keys)),
            "Put": lambda: db.put("plain", key, plan.value),
            "KeyedPut": lambda: db.put("keyed", key, plan.value, idempotency_key=key),
            "LinearizablePut": lambda: db.put("registers", key, plan.value),
            "Create": lambda: db.put("created", key, plan.value, if_absent=True),
            "IfMatch": lambda: db.put("matched", key, plan.value, if_unchanged=self.versions[tick]),
            "Patch": lambda: db.patch("docs", key, {"tick": tick}),
            "Add": lambda: db.add("docs", f"{key}.sum", 1),
            "Delete": lambda: db.delete("plain", f"{self.prefix}.{tick - plan.rate}"),
            "Batch": lambda: db.batch(rondo.Batch().put("batched", key, "x").get("orders", stored)),
            "Transaction": lambda: db.transaction(
                rondo.Batch().add("registers", f"{key}.-1", -1).add("registers", f"{key}.1", 1)
            ),
        }
        return calls[kind]()

    async def timed(self, kind: str, tick: int, start: float, due: float) -> Sample:
        lag_s = time.monotonic() - due
        error = None
        try:
            async with asyncio.timeout(self.plan.timeout_s - lag_s):
                await self.send(kind, tick)
        except (rondo.RondoError, LookupError) as failure:
            error = f"{type(failure).__name__}: {failure}"
        except TimeoutError:
            error = "no response"
        return Sample(due - start, lag_s * 1000, (time.monotonic() - due) * 1000, error)

    async def run(self) -> list[Sample]:
        start = time.monotonic()
        interval_s = 1 / (self.plan.rate * len(self.plan.kinds))
        requests: list[asyncio.Task[Sample]] = []
        for tick in range(self.plan.ticks):
            for kind in self.plan.kinds:
                due = start + interval_s * len(requests)
                await asyncio.sleep(due - time.monotonic())
                requests.append(asyncio.create_task(self.timed(kind, tick, start, due)))
        return [await request for request in requests]


async def main(plan: Plan) -> None:
    async with rondo.AsyncClient(plan.endpoints) as db:
        workload = Workload(db, plan)
        await workload.prepare()
        print(flush=True)
        if await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await workload.run()), flush=True)


if __name__ == "__main__":
    asyncio.run(main(Plan(**json.loads(sys.argv[1]))))
