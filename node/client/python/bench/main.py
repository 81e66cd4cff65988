"""Measures the CPU time that a call takes in the client's process, against three nodes.

A contender is a folder that has the package `rondo`, or the name of an installed library. They take turns with a bare
`http.client`, each in a process of its own. The figures are the medians of the rounds.
"""

import argparse
import asyncio
import multiprocessing
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import median

from libraries import ASYNC_LIBRARIES, LIBRARIES

VALUE, KEYS = bytes(1024), 48
REQUESTS, WARM_UP = 3 * KEYS, KEYS
BASELINE = "http.client"
# The seconds of one call, for each operation and kind of caller.
Costs = dict[tuple[str, str], float]


def cost(call: Callable[[str], object]) -> float:
    for count in (WARM_UP, REQUESTS):
        began = time.process_time()
        for number in range(count):
            call(str(number % KEYS))
    return (time.process_time() - began) / REQUESTS


async def cost_in_tasks(call: Callable[[str], Awaitable[object]], tasks: int) -> float:
    async def work(numbers: range) -> None:
        for number in numbers:
            await call(str(number % KEYS))

    for count in (WARM_UP, REQUESTS):
        began = time.process_time()
        await asyncio.gather(*(work(range(first, count, tasks)) for first in range(tasks)))
    return (time.process_time() - began) / REQUESTS


async def of_package(folder: str, endpoint: str, tasks: int) -> Costs:
    sys.path.insert(0, folder)
    import rondo

    assert Path(rondo.__file__).resolve().is_relative_to(Path(folder).resolve()), f"{folder} has no package rondo"
    costs = {}
    for routing, name in [(True, "routing"), (False, "one address")]:
        with rondo.Client(endpoint, routing=routing) as db:
            costs["put", f"sync, {name}"] = cost(lambda key: db.put("b", key, VALUE))
            costs["get", f"sync, {name}"] = cost(lambda key: db.get("b", key).value)

        async with rondo.AsyncClient(endpoint, routing=routing) as db:
            costs["put", f"async, {name}"] = await cost_in_tasks(lambda key: db.put("b", key, VALUE), tasks)
            costs["get", f"async, {name}"] = await cost_in_tasks(lambda key: db.get("b", key), tasks)
    return costs


async def of_library(name: str, endpoint: str, tasks: int) -> Costs:
    if name in LIBRARIES:
        send = LIBRARIES[name](endpoint)
        put = cost(lambda key: send("PUT", f"/v1/kv/b/{key}", VALUE))
        get = cost(lambda key: send("GET", f"/v1/kv/b/{key}", None))
        assert send("GET", "/v1/kv/b/0", None) == VALUE
        return {("put", "bare"): put, ("get", "bare"): get}

    async with AsyncExitStack() as stack:
        send = await ASYNC_LIBRARIES[name](endpoint, stack)
        put = await cost_in_tasks(lambda key: send("PUT", f"/v1/kv/b/{key}", VALUE), tasks)
        get = await cost_in_tasks(lambda key: send("GET", f"/v1/kv/b/{key}", None), tasks)
        assert await send("GET", "/v1/kv/b/0", None) == VALUE
        return {("put", "bare"): put, ("get", "bare"): get}


def one_round(contender: str, endpoint: str, tasks: int) -> Costs:
    measure = of_library if contender in LIBRARIES | ASYNC_LIBRARIES else of_package
    return asyncio.run(measure(contender, endpoint, tasks))


def main() -> None:
    sys.path.append(str(Path(__file__).resolve().parents[4] / "tests/console"))
    from cluster import Cluster

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the program rondo")
    parser.add_argument("contenders", nargs="+")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--tasks", type=int, default=16, help="how many tasks share an async client")
    arguments = parser.parse_args()

    spawn = multiprocessing.get_context("spawn")
    processes = {name: ProcessPoolExecutor(1, spawn) for name in [BASELINE, *arguments.contenders]}
    costs = defaultdict(list)
    with Cluster(arguments.binary.resolve(), "abc") as cluster:
        for _ in range(arguments.rounds):
            for contender, process in processes.items():
                for load, seconds in (
                    process.submit(one_round, contender, cluster.url(), arguments.tasks).result().items()
                ):
                    costs[contender, *load].append(seconds)

    for process in processes.values():
        process.shutdown()

    for (contender, operation, caller), each in costs.items():
        ratio = median(each) / median(costs[BASELINE, operation, "bare"])
        print(f"{operation}  {caller:20}{median(each) * 1e6:6.0f} µs{ratio:6.1f} x  {contender}")


if __name__ == "__main__":
    main()
