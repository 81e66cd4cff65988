"""Probes and new connections, as in docs/clients/overview.md. Few attempts time out, so a call that ends has hedged."""

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from balancer import Balancer, balancing
from cluster import Answer, Cluster, eventually
from relay import Forward, answer, racing, relay, silent

from rondo import Client, RondoError, Unavailable, _hedging, _nodes, _pools

Connect = Callable[..., Client]


@pytest.fixture
def patient(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> Connect:
    monkeypatch.setattr(_hedging, "DELAY_SECONDS_UNMEASURED", 0.01)
    monkeypatch.setattr(_nodes, "PROBE_SECONDS_MAX", 3600)
    monkeypatch.setattr(_pools, "IDLE_SECONDS_AT_ENDPOINT", 3600)
    return partial(connect, hedging=True, routing=False, timeout=3600, attempt_timeout=3600)


@pytest.fixture
def balancer(cluster: Cluster) -> Iterator[Balancer]:
    with balancing(cluster.ports["n1"][0]) as balancer:
        yield balancer


@pytest.mark.parametrize(
    "call", [lambda db, name: db.put(name, "k", "v").etag, lambda db, name: not db.delete_all(name)]
)
def test_the_request_follows_its_probe_on_the_same_connection(
    patient: Connect, balancer: Balancer, name: str, call: Callable
) -> None:
    balancer.reaches_node = lambda number: number == 2
    assert call(patient(balancer.url), name)


def test_all_callers_get_past_a_pool_of_dead_connections(patient: Connect, balancer: Balancer, name: str) -> None:
    db = patient(balancer.url)
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda _: db.get(name, "k"), range(8)))
        balancer.lose_connections()
        sums = threads.map(lambda key: db.add("counters", f"{name}-{key}"), range(8))
        assert list(sums) == [1] * 8


def test_after_silence_the_retry_has_a_new_connection(patient: Connect, balancer: Balancer, name: str) -> None:
    db = patient(balancer.url, hedging=False)
    with ThreadPoolExecutor(2) as threads:
        while len(balancer.links) < 2:
            list(threads.map(lambda _: db.get(name, "k"), range(2)))

    lost = balancer.lose_connections()
    db._nodes.attempt_timeout = 0.2
    with ThreadPoolExecutor() as threads:
        call = threads.submit(db.get, name, "k")
        eventually("the first attempt", lambda: any(link.has_swallowed for link in lost))
        db._nodes.attempt_timeout = 3600
        assert not call.result()
    assert sum(link.has_swallowed for link in lost) == 1


def test_a_node_that_is_not_ready_gets_no_hedge(cluster: Cluster, patient: Connect, name: str) -> None:
    probed = threading.Event()
    requests = []

    def refuse_probe() -> Answer:
        probed.set()
        return answer(status=503)

    def accept_probe_later() -> Answer:
        probed.wait()
        return answer()

    with (
        silent() as (host, port),
        relay(cluster, lambda number, _: requests.append(number), refuse_probe) as unready,
        relay(cluster, lambda _, forward: forward(), accept_probe_later) as ready,
    ):
        assert not patient([f"{host}:{port}", unready, ready]).get(name, "k")
        assert patient([unready, ready]).delete_many(name, "k") == 0
    assert not requests


def test_a_rejected_first_attempt_waits_for_its_hedge(
    cluster: Cluster, patient: Connect, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 0)
    hedged = threading.Event()

    def reject(_: int, __: Forward) -> Answer:
        hedged.wait()
        return answer(status=412)

    def apply_slowly(_: int, forward: Forward) -> Answer:
        hedged.set()
        threading.Event().wait(0.2)
        return forward()

    with racing(cluster, reject, apply_slowly) as endpoints:
        assert patient(endpoints()).put(name, "k", "v", if_absent=True).etag


def test_a_response_that_stops_halfway_is_hedged(cluster: Cluster, patient: Connect, name: str) -> None:
    begun = threading.Event()
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        relay(cluster, lambda _, forward: forward(), lambda: begun.wait() and answer()) as second,
        ThreadPoolExecutor() as threads,
    ):
        call = threads.submit(patient([f"127.0.0.1:{listener.getsockname()[1]}", second]).get, name, "k")
        with listener.accept()[0] as connection:
            connection.recv(1 << 16)
            connection.sendall(b"HTTP/1.1 200 OK\r\nRondo-Context: c\r\nContent-Type: a/b\r\n\r\nhalf")
            begun.set()
            assert not call.result()


def test_a_bulk_delete_is_sent_once_and_only_to_a_node_that_responds(
    cluster: Cluster, patient: Connect, db: Client, name: str
) -> None:
    requests = []
    released = threading.Event()

    def note(node: str, _: int, forward: Forward) -> Answer:
        requests.append(node)
        # The request is late, and still it must not be hedged.
        released.wait(0.1)
        return forward()

    db.put(name, "k", "v", w="all")
    with (
        relay(cluster, partial(note, "frozen"), lambda: released.wait() and None) as frozen,
        relay(cluster, partial(note, "second")) as second,
        relay(cluster, partial(note, "third")) as third,
    ):
        assert patient([frozen, second, third]).delete_many(name, "k") == 1
        released.set()
    assert requests in (["second"], ["third"])


def test_a_bulk_delete_reports_the_error_of_a_node_that_is_not_ready(cluster: Cluster, patient: Connect) -> None:
    refusing = relay(cluster, lambda *_: answer('{"detail":"no"}', status=403), lambda: answer(status=503))
    with refusing as url, pytest.raises(RondoError, match="403 no"):
        patient(url).delete_all("b")


def test_a_bulk_delete_without_any_response_is_not_applied(patient: Connect) -> None:
    with silent() as (host, port), pytest.raises(Unavailable) as raised:
        patient(f"{host}:{port}", timeout=0.2).delete_all("b")
    assert not raised.value.maybe_applied


def test_a_call_that_is_not_late_starts_no_thread(
    cluster: Cluster, patient: Connect, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_hedging, "DELAY_SECONDS_UNMEASURED", 3600)
    monkeypatch.setattr(_hedging, "DELAY_SECONDS_MIN", 3600)
    db = patient()
    db.get(name, "k")

    started = []
    start = threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda thread: (started.append(thread.name), start(thread)))
    db.put(name, "k", "v")
    db.get(name, "k")
    assert "rondo" not in started
