"""The queue of a lock, which `rondo lock` shares, and the minimum time."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from cluster import eventually

from rondo import Client, Locked


def await_waiters(db: Client, name: str, count: int) -> None:
    def has_them() -> bool:
        queue = db.get("locks", f"fences/fences/queues/{name}")
        return bool(queue) and len(queue.value.text.splitlines()) == count

    eventually(f"{count} waiters", has_them)


def command(name: str) -> list[str]:
    return [os.environ["RONDO_TEST_BINARY"], "lock", name, "--wait", "60", "--", "printenv", "RONDO_FENCE"]


@pytest.mark.usefixtures("environment")
def test_waiters_of_both_languages_get_the_lock_in_their_order(db: Client, name: str) -> None:
    def in_python() -> int:
        with db.lock(name, wait=60) as lock:
            return lock.fence

    def in_rust() -> int:
        return int(subprocess.check_output(command(name)))

    with ThreadPoolExecutor(4) as pool:
        waiters = []
        with db.lock(name):
            for waiter in (in_python, in_rust, in_python, in_rust):
                waiters.append(pool.submit(waiter))
                await_waiters(db, name, len(waiters))
        assert in_python() == 6
        assert [waiter.result() for waiter in waiters] == [2, 3, 4, 5]


@pytest.mark.usefixtures("environment")
def test_a_dead_waiter_loses_its_place(db: Client, name: str) -> None:
    with db.lock(name), subprocess.Popen(command(name)) as waiter:
        await_waiters(db, name, 1)
        waiter.kill()
    with db.lock(name, wait=60) as lock:
        assert lock.fence == 2
    assert not db.get("locks", f"fences/fences/queues/{name}")


def test_a_lock_stays_taken_for_its_minimum_time(db: Client, name: str) -> None:
    with db.lock(name, hold=3600):
        pass
    with pytest.raises(Locked), db.lock(name):
        pass
    assert timedelta(minutes=55) < db.get("locks", name).value.expires - datetime.now(UTC) < timedelta(minutes=61)
    with pytest.raises(ValueError, match="hold"), db.lock(name, hold=-1):
        pass


def test_a_name_that_leaves_no_room_for_a_queue_is_a_lock_too(db: Client, name: str) -> None:
    longest = name.ljust(1017, "x")
    with db.lock(longest), pytest.raises(Locked), db.lock(longest, wait=0.2):
        pass
