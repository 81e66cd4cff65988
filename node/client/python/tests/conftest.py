"""Runs each scenario with both clients, against real nodes with TLS and tokens."""

import asyncio
import contextlib
import inspect
import os
import threading
import uuid

import pytest
from cluster import ADMIN_TOKEN, Cluster

import rondo

LOOP_THREAD = "loop"


class Blocking:
    """An `AsyncClient` behind the calls of a `Client`."""

    def __init__(self, loop, client):
        self.loop, self.client, self._nodes = loop, client, client._nodes

    def start(self, awaitable):
        async def run():
            return await awaitable

        return asyncio.run_coroutine_threadsafe(run(), self.loop)

    def wait(self, awaitable):
        return self.start(awaitable).result()

    def each(self, generator):
        try:
            while (item := self.wait(anext(generator, None))) is not None:
                yield item
        finally:
            closing = self.start(generator.aclose())
            # The garbage collector can end this generator in the loop's thread, which would then wait for itself.
            if threading.current_thread().name != LOOP_THREAD:
                closing.result()

    @contextlib.contextmanager
    def lock(self, *arguments, **options):
        manager = self.client.lock(*arguments, **options)
        with contextlib.ExitStack() as stack:
            lock = self.wait(manager.__aenter__())
            stack.push(lambda *error: self.wait(manager.__aexit__(*error)))
            yield lock

    def __getattr__(self, name):
        def call(*arguments, **options):
            result = getattr(self.client, name)(*arguments, **options)
            return self.each(result) if inspect.isasyncgen(result) else self.wait(result)

        return call


@pytest.fixture(scope="session")
def loop():
    loop = asyncio.new_event_loop()
    threading.Thread(target=loop.run_forever, name=LOOP_THREAD, daemon=True).start()
    return loop


@pytest.fixture(scope="session")
def cluster():
    with Cluster(os.environ["RONDO_TEST_BINARY"], "abc", is_secure=True) as cluster:
        for bucket in ("locks", "counters"):
            assert cluster.send("PUT", f"/v1/buckets/{bucket}", b'{"mode":"linearizable"}').status == 200
        assert cluster.send("PUT", "/v1/buckets/documents", b'{"conflict":"merge"}').status == 200
        yield cluster


@pytest.fixture(params=["threads", "asyncio"])
def connect(request, cluster, loop):
    def connect(endpoints=None, **settings):
        # On a busy machine, a hedge would reorder scripted attempts, or give a write a second ETag.
        settings.setdefault("hedging", False)
        endpoints = endpoints or [cluster.url(node) for node in cluster.zones]
        settings = {"token": ADMIN_TOKEN, "ca_file": f"{cluster.folder}/certs/ca.pem"} | settings
        if request.param == "threads":
            return stack.enter_context(rondo.Client(endpoints, **settings))
        return stack.enter_context(contextlib.closing(Blocking(loop, rondo.AsyncClient(endpoints, **settings))))

    with contextlib.ExitStack() as stack:
        yield connect


@pytest.fixture
def environment(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets a client without arguments reach the cluster, also in another process."""
    monkeypatch.setenv("RONDO_ENDPOINT", cluster.url())
    monkeypatch.setenv("RONDO_TOKEN", ADMIN_TOKEN)
    monkeypatch.setenv("RONDO_CA_FILE", f"{cluster.folder}/certs/ca.pem")


@pytest.fixture
def db(connect):
    return connect()


@pytest.fixture
def name():
    return uuid.uuid4().hex
