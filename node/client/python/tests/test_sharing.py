"""One client in many processes, threads and tasks."""

import asyncio
import contextlib
import os
import subprocess
import sys
import textwrap
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from cluster import Answer, Cluster, eventually
from relay import Forward, relay

from rondo import AsyncClient, Client, RondoError, Unavailable
from rondo._pools import CONNECTIONS_MAX, Use

pytestmark = pytest.mark.usefixtures("environment")


def run(program: str) -> None:
    """Runs a program that forks. The test's own process has threads, whose locks a child would inherit."""
    code = "import asyncio, os, sys, rondo\n" + textwrap.dedent(program)
    subprocess.run([sys.executable, "-c", code], check=True)


@pytest.fixture
def mirror() -> Iterator[str]:
    """A server at which every key has the port of the client's connection as its value."""

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            head = 'HTTP/1.1 200 OK\r\nETag: "e"\r\nRondo-Context: c\r\nContent-Type: text/plain\r\nContent-Length: 5'
            self.wfile.write(f"{head}\r\n\r\n{self.client_address[1]:5}".encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(1000)
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield f"127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.mark.parametrize(
    ("kind", "runner"), [("Client", "lambda result: result"), ("AsyncClient", "asyncio.Runner().run")]
)
def test_a_forked_child_has_its_own_connection(mirror: str, kind: str, runner: str) -> None:
    run(f"""
        db, in_parent = rondo.{kind}("{mirror}"), {runner}
        port = in_parent(db.get("b", "k"))
        if not os.fork():
            in_child = {runner}
            assert in_child(db.get("b", "k")) != port
            in_child(db.close())
            os._exit(0)
        assert os.wait()[1] == 0 and in_parent(db.get("b", "k"))
    """)


def test_a_forked_child_routes_and_inherits_no_work_in_the_background(name: str) -> None:
    run(f"""
        import threading
        db = rondo.Client()
        while threading.active_count() == 1:
            db.put("{name}", "parent", "p")
        threads = []
        os.register_at_fork(after_in_parent=lambda: threads.append(threading.active_count()))
        child = os.fork()
        key = "parent" if child else "child"
        while not db._nodes.owners(("{name}", key)):
            db.put("{name}", key, key)
        assert db.get("{name}", key, after=db.put("{name}", key, key)).value.text == key
        assert not child or (os.wait()[1] == 0 and threads == [1])
    """)


def test_a_forked_child_takes_neither_events_nor_the_lock_from_its_parent() -> None:
    # With TLS, a shared connection would break, and the watch would go on with a new one.
    with Cluster(os.environ["RONDO_TEST_BINARY"], "abc") as plain:
        assert plain.send("PUT", "/v1/buckets/locks", b'{"mode":"linearizable"}').status == 200
        run(f"""
            with rondo.Client("{plain.url()}", token="") as db, db.lock("job", ttl=300):
                events = db.watch("b")
                next(events)
                if not os.fork():
                    db.put("b", "first", "")
                    sys.exit(next(events).key != "first")
                assert os.wait()[1] == 0 and db.get("locks", "job")
                assert "first" in (event.key for event in events)
        """)


def test_a_client_serves_one_event_loop_after_another(name: str) -> None:
    db = AsyncClient()
    asyncio.run(db.put(name, "k", "v"))
    assert asyncio.run(db.get(name, "k")).value.text == "v"
    asyncio.run(db.close())
    with pytest.raises(RuntimeError, match="client is closed"):
        asyncio.run(db.get(name, "k"))


def test_many_calls_at_once_take_turns_on_the_same_connections(mirror: str) -> None:
    async def ports() -> set[str]:
        async with AsyncClient(mirror, timeout=150, attempt_timeout=150, hedging=False) as db:
            return {entry.value.text for entry in await asyncio.gather(*(db.get("b", "k") for _ in range(400)))}

    assert len(asyncio.run(ports())) == CONNECTIONS_MAX[Use.CALLS]


def test_watches_leave_room_for_calls_and_locks(db: Client, name: str) -> None:
    with db.lock(name), contextlib.ExitStack() as stack:
        for _ in range(CONNECTIONS_MAX[Use.CALLS] + 1):
            next(stack.enter_context(contextlib.closing(db.watch(name))))
        expires = db.get("locks", name).value.expires
        eventually("a renewal", lambda: db.get("locks", name).value.expires > expires)


def test_a_call_without_a_free_connection_ends(connect: type[Client], monkeypatch: pytest.MonkeyPatch) -> None:
    for use in Use:
        monkeypatch.setitem(CONNECTIONS_MAX, use, 0)
    db = connect(timeout=0.05)
    for call in (lambda: db.put("b", "k", "v"), lambda: next(db.watch("b"))):
        with pytest.raises(Unavailable, match="are in use") as raised:
            call()
        assert not raised.value.maybe_applied


@pytest.mark.parametrize("arrives", ["before", "afterwards"])
@pytest.mark.parametrize("step", range(5), ids=["bucket", "queue", "take", "add fence", "confirm"])
def test_a_task_that_is_cancelled_again_and_again_frees_its_lock(
    cluster: Cluster, name: str, step: int, arrives: str
) -> None:
    delayed: list[Forward] = []
    ended = threading.Event()

    async def job(db: AsyncClient) -> None:
        async with db.lock(name, ttl=300):
            await asyncio.Event().wait()

    async def cancel(url: str) -> None:
        async with AsyncClient(url, hedging=False) as db:
            task = asyncio.create_task(job(db))
            await asyncio.to_thread(eventually, "the request", lambda: delayed)
            while task.cancel():
                await asyncio.sleep(0)
            assert task.cancelled()

    def decide(number: int, forward: Forward) -> Answer | None:
        answer = forward() if number != step or arrives == "before" else None
        if number != step:
            return answer
        delayed.append(forward)
        ended.wait(60)
        return None

    with relay(cluster, decide) as url:
        asyncio.run(cancel(url))
        ended.set()
    if arrives == "afterwards":
        delayed[0]()
    assert cluster.send("GET", f"/v1/kv/locks/{name}").status == 404


def test_a_lock_that_gets_no_fence_is_freed(db: Client, name: str) -> None:
    db.put("locks", f"fences/{name}", "no number")
    with pytest.raises(RondoError, match="409"), db.lock(name, ttl=300):
        pass
    assert not db.get("locks", name)
