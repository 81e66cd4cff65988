"""The queue of a lock, which `rondo lock` shares, and the minimum time."""

import os
import subprocess
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta

import pytest
from cluster import eventually
from relay import answer, relay

from rondo import Batch, Client, Locked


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


def test_waiters_that_never_win_a_write_of_the_queue_keep_their_order(cluster, connect, db, name):
    def lose(number, forward):
        nonlocal refused
        if forward.method != "PUT" or "%2Fqueues%2F" not in forward.path:
            return forward()
        refused += 1
        return answer(status=412)

    def wait(client):
        with client.lock(name, wait=60) as lock:
            return lock.fence

    def has_tickets():
        tickets = db.get("locks", f"fences/fences/ticket/{name}")
        return bool(tickets) and len(tickets.value.json()) == len(waiters)

    waiters, refused = [], 0
    with relay(cluster, lose) as url, ThreadPoolExecutor(3) as pool:
        with db.lock(name):
            for client in (connect(url), connect(url), db):
                waiters.append(pool.submit(wait, client))
                eventually("a ticket", has_tickets)
                eventually("a lost write", lambda: refused)
            # The last one has entered the others too, where waiters without tickets see them.
            await_waiters(db, name, 3)
        assert [waiter.result() for waiter in waiters] == [2, 3, 4]


def test_a_waiter_without_a_ticket_gets_its_turn(db, name):
    """Such are the waiters of release 0.3.0."""
    sign, queue = f"fences/fences/waiters/{name}", f"fences/fences/queues/{name}"
    db.batch(Batch().put("locks", sign, "").put("locks", queue, name))
    with pytest.raises(Locked), db.lock(name, wait=0.2):
        pass
    db.delete("locks", sign)
    with db.lock(name):
        assert not db.get("locks", queue)
