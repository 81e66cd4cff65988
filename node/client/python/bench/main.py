"""Measures requests for each CPU second of the client's process, against three nodes.

A contender is a folder that has the package `rondo`, or the name of an installed library. They take turns, each in a
process of its own, and the figures are the medians of the rounds.
"""

import argparse
import asyncio
import multiprocessing
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from concurrent.futures import ProcessPoolExecutor
from contextlib import AsyncExitStack
from pathlib import Path

from libraries import ASYNC_LIBRARIES, LIBRARIES

VALUE, KEYS, TASKS = bytes(1024), 48, 16
REQUESTS, WARM_UP = 7 * KEYS, KEYS
Rates = dict[str, float]


def rate(call: Callable[[str], object]) -> float:
    for count in (WARM_UP, REQUESTS):
        began = time.process_time()
        for number in range(count):
            call(str(number % KEYS))
    return REQUESTS / (time.process_time() - began)


async def rate_of_tasks(call: Callable[[str], Awaitable[object]]) -> float:
    async def work(numbers: range) -> None:
        for number in numbers:
            await call(str(number % KEYS))

    for count in (WARM_UP, REQUESTS):
        began = time.process_time()
        await asyncio.gather(*(work(range(first, count, TASKS)) for first in range(TASKS)))
    return REQUESTS / (time.process_time() - began)


async def of_package(folder: str, endpoint: str) -> Rates:
    sys.path.insert(0, folder)
    import rondo

    assert Path(rondo.__file__).resolve().is_relative_to(Path(folder).resolve()), f"{folder} has no package rondo"
    with rondo.Client(endpoint) as db:
        rates = {"put": rate(lambda key: db.put("b", key, VALUE)), "get": rate(lambda key: db.get("b", key).value)}
    async with rondo.AsyncClient(endpoint) as db:
        rates["async put"] = await rate_of_tasks(lambda key: db.put("b", key, VALUE))
        rates["async get"] = await rate_of_tasks(lambda key: db.get("b", key))
    return rates


async def of_library(name: str, url: str) -> Rates:
    if name in LIBRARIES:
        get = LIBRARIES[name](url)
        assert get() == VALUE
        return {"get": rate(lambda _: get())}
    async with AsyncExitStack() as stack:
        get = await ASYNC_LIBRARIES[name](url, stack)
        assert await get() == VALUE
        return {"async get": await rate_of_tasks(lambda _: get())}


def one_round(contender: str, endpoint: str) -> Rates:
    if contender in LIBRARIES | ASYNC_LIBRARIES:
        return asyncio.run(of_library(contender, f"{endpoint}/v1/kv/b/0"))
    return asyncio.run(of_package(contender, endpoint))


def main() -> None:
    sys.path.append(str(Path(__file__).resolve().parents[4] / "tests/console"))
    from cluster import Cluster

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the program rondo")
    parser.add_argument("contenders", nargs="+")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    processes = {name: ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) for name in arguments.contenders}
    rates = defaultdict(list)
    with Cluster(arguments.binary.resolve(), "abc") as cluster:
        cluster.put("b/0", VALUE)
        for _ in range(arguments.rounds):
            for contender, process in processes.items():
                for load, measured in process.submit(one_round, contender, cluster.url()).result().items():
                    rates[load, contender].append(measured)
    for (load, contender), each in sorted(rates.items()):
        print(f"{load:10}{statistics.median(each):7.0f}  ({min(each):.0f} to {max(each):.0f})  {contender}")


if __name__ == "__main__":
    main()
