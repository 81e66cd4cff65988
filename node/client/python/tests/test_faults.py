"""Nodes that are killed or paused, and proxies that fail."""

import asyncio
import contextlib
import select
import signal
import socket
import ssl
import threading
import time
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from cluster import Cluster, eventually
from test_routing import first_owner, key_of

from rondo import AsyncClient, Client, RondoError


@contextlib.contextmanager
def killed(cluster, nodes):
    for node in nodes:
        cluster.kill(node)
        cluster.processes[node].wait()
    try:
        yield
    finally:
        for node in nodes:
            cluster.start(node)
        eventually("the nodes to be back", lambda: all(map(cluster.is_ready, nodes)))


@contextlib.contextmanager
def paused(cluster):
    cluster.processes["n1"].send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        cluster.processes["n1"].send_signal(signal.SIGCONT)


@contextlib.contextmanager
def proxy(status, headers=(), before=lambda request, body: None, reads_from=None):
    """Answers with an error page, unless a cluster answers reads. Gives its address and the times of the pages."""
    times = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            if not reads_from:
                return self.do_POST()
            answer = reads_from.send("GET", self.path)
            self.send_response(answer.status)
            for header in answer.headers.items():
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(answer.body)

        def do_POST(self):
            times.append(time.monotonic())
            before(self, self.rfile.read(int(self.headers.get("Content-Length", 0))))
            self.send_response(status)
            for header in headers:
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(b"<html>")

        do_PUT = do_POST

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}", times
        server.shutdown()


def test_routing_locks_and_watches_leave_a_frozen_node(cluster, connect, name):
    db, events = connect(attempt_timeout=1), connect().watch(name, silence=2)
    assert next(events).kind == "watching"
    routed, key = connect(attempt_timeout=1), key_of(cluster, "counters", name, "n1")
    eventually("routing", lambda: first_owner(routed, "counters", key) == cluster.url("n1"))
    with contextlib.ExitStack() as stack, db.lock(name):
        stack.enter_context(paused(cluster))
        assert [routed.add("counters", key) for _ in range(2)] == [1, 2]
        assert first_owner(routed, "counters", key) != cluster.url("n1")
        db.put(name, "k", "v")
        assert ("put", "k") in ((event.kind, event.key) for event in events)
    assert not db.get("locks", name)


def test_a_retry_whose_receipt_is_forgotten_is_in_doubt(cluster, connect, db, name):
    def forward_and_crowd_out(request, body):
        assert cluster.send("POST", request.path, body, "n2", **request.headers).status == 200
        line = f'{{"op":"add","bucket":"counters","key":"{name}","add":1}}\n'
        # The writes of one key run one after the other. On a busy machine, the last lines of a long batch time out.
        for batch in range(103):
            cluster.send("POST", "/v1/batch", line.encode() * 20, Idempotency_Key=f"crowd-{batch}")

    def repeat(request, body):
        marks = {name: request.headers[name] for name in ("Idempotency-Key", "Idempotency-Age")}
        assert int(marks["Idempotency-Age"]) > 0
        statuses.append(cluster.send("POST", request.path + "&timeout=1s", body, "n2", **marks).status)

    statuses = []
    crowded = proxy(502, before=forward_and_crowd_out, reads_from=cluster)
    with crowded as (url, _), proxy(400, before=repeat) as (other, _), pytest.raises(RondoError) as raised:
        connect([url, other], timeout=170, attempt_timeout=160).add("counters", name)
    assert raised.value.maybe_applied and statuses in ([503], [504])
    assert db.get("counters", name).value.json() == 2061


def test_a_node_with_a_bad_certificate_is_passed_over(cluster: Cluster, connect: type[Client], name: str) -> None:
    cluster.run("cert", name)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(f"{cluster.folder}/certs/{name}.pem", f"{cluster.folder}/certs/{name}-key.pem")
    with ThreadingHTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        bad = f"https://127.0.0.1:{server.server_port}"
        assert connect([bad, cluster.url()]).put(name, "k", "v").etag
        assert next(connect([bad, cluster.url()]).watch(name)).kind == "watching"
        with pytest.raises(RondoError, match="CERTIFICATE") as raised:
            connect([bad, bad], timeout=3600).put(name, "k", "v")
        assert not raised.value.maybe_applied
        server.shutdown()


def test_an_addition_needs_only_w_owners(cluster: Cluster, db: Client, name: str) -> None:
    with killed(cluster, ("n2", "n3")):
        assert [db.add("documents", name, field=field, w=1) for field in ("/a", "/b", "/a")] == [1, 1, 2]
    eventually("a healthy cluster", lambda: cluster.get("/v1/cluster")["health"] == "healthy")


def test_the_404_of_a_proxy_is_no_missing_key(connect):
    with proxy(404) as (url, _), pytest.raises(RondoError, match="404"):
        connect(url).get("b", "k")


def test_the_login_page_of_a_proxy_is_no_result(connect):
    with proxy(200, [("Content-Type", "text/html")]) as (url, _):
        db = connect(url.removeprefix("http://"))
        for call in (lambda: db.get("b", "k"), lambda: db.put("b", "k", "v"), lambda: next(db.watch("b"))):
            with pytest.raises(RondoError, match="not from Rondo"):
                call()


def test_the_success_of_another_server_is_no_write(cluster, connect, db, name):
    with proxy(200) as (url, times):
        written = connect([url, cluster.url()]).put(name, "k", "v")
    assert len(times) == 1 and db.get(name, "k").etag == written.etag


def test_a_watch_does_not_begin_at_a_frozen_node_and_outlasts_a_quiet_time(cluster, connect, name):
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        endpoints = [f"127.0.0.1:{frozen.getsockname()[1]}", cluster.url()]
        events = connect(endpoints, attempt_timeout=3).watch(name, silence=3600)
        assert next(events).kind == "watching"
        frozen.accept()[0].close()

        # On a busy machine, the real node may have been late too, so that the watch has tried both again.
        while select.select([frozen], [], [], 0)[0]:
            frozen.accept()[0].close()

        threading.Timer(4, cluster.put, [f"{name}/k", "v"]).start()
        assert next(events).key == "k"
        assert not select.select([frozen], [], [], 0)[0], "the watch has left a node that was only quiet"


@pytest.mark.parametrize("call", [lambda db: db.put("b", "k", 1), lambda db: anext(db.watch("b"))])
def test_a_call_does_not_begin_at_a_node_that_had_not_answered_when_its_caller_gave_up(call):
    async def freeze(number, reader, writer):
        with contextlib.closing(writer):
            await reader.readline()
            asked.put_nowait(number)
            await reader.read()

    async def run():
        servers = [await asyncio.start_server(partial(freeze, number), "127.0.0.1", 0) for number in range(3)]
        endpoints = [f"127.0.0.1:{server.sockets[0].getsockname()[1]}" for server in servers]
        async with AsyncClient(endpoints, routing=False, hedging=False) as db:
            for expected in (0, 1, 2, 0):
                task = asyncio.ensure_future(call(db))
                number = await asked.get()
                task.cancel()
                await asyncio.wait([task])
                assert number == expected
        for server in servers:
            server.close()

    asked = asyncio.Queue()
    asyncio.run(run())
