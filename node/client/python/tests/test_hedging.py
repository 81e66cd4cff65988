"""A late request also goes to a second node. No attempt here times out, so only a hedge gets past a silent node."""

import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from cluster import Answer, Cluster, eventually
from relay import Forward, answer, relay, silent, unreachable
from test_faults import paused
from test_routing import first_owner, key_of

from rondo import Batch, BatchFailed, Client, ConditionFailed, _hedging, _nodes
from rondo._hedging import Hedging

Connect = Callable[..., Client]


@pytest.fixture
def hedged(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> Connect:
    monkeypatch.setattr(_hedging, "DELAY_SECONDS_UNMEASURED", 0.01)
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 0)
    return partial(connect, hedging=True, timeout=3600, attempt_timeout=3600)


@pytest.mark.parametrize(("scheme", "server"), [("http", silent), ("https", silent), ("http", unreachable)])
def test_a_new_client_gets_past_a_silent_endpoint(
    cluster: Cluster, hedged: Connect, name: str, scheme: str, server: Callable
) -> None:
    with server() as (host, port):
        new = partial(hedged, [f"{scheme}://{host}:{port}", cluster.url()])
        assert not new().get(name, "k")
        assert new().put(name, "k", "v", if_absent=True).etag
        assert [item.key for item in new().items(name)] == ["k"]
        assert new().add("counters", name) == 1
        assert new().batch(Batch().add("counters", name))[0].value.json() == 2
        assert new().transaction(Batch().add("counters", name))[0].value.json() == 3
        with pytest.raises(ConditionFailed) as refused:
            new().put(name, "k", "v", if_absent=True)
        assert refused.value.maybe_applied
        with pytest.raises(BatchFailed) as failed:
            new().batch(Batch().put(name, "k", "v", if_absent=True))
        assert failed.value.maybe_applied


def test_all_callers_leave_a_frozen_owner_that_is_the_only_endpoint(
    cluster: Cluster, hedged: Connect, name: str
) -> None:
    db = hedged(cluster.url("n1"))
    key = key_of(cluster, name, "k", "n1")
    eventually("routing", lambda: first_owner(db, name, key) and len(db._nodes.owners((name, key))) == 3)
    with ThreadPoolExecutor(8) as threads, paused(cluster):
        assert not any(threads.map(lambda _: db.get(name, key), range(8)))
        assert first_owner(db, name, key) != cluster.url("n1")
        assert not list(db.keys(name))


@pytest.mark.parametrize("bucket", ["counters", "documents"])
def test_a_first_attempt_that_wakes_up_late_changes_nothing(
    cluster: Cluster, hedged: Connect, db: Client, name: str, bucket: str
) -> None:
    held: list[Forward] = []
    answered = threading.Event()

    def hold(_: int, forward: Forward) -> None:
        held.append(forward)
        answered.wait()

    def pass_second(_: int, forward: Forward) -> Answer:
        eventually("the first attempt", lambda: held)
        return forward()

    with relay(cluster, hold) as first, relay(cluster, pass_second) as second:
        assert hedged([first, second]).add(bucket, name) == 1
        answered.set()
    assert held[0]().status == 200
    assert db.get(bucket, name).value.json() == 1


def test_a_hedge_names_its_series_and_ends_it(cluster: Cluster, hedged: Connect, name: str) -> None:
    """The first attempt may never reach the key. Only the hedge can then tell it to forget the previous write."""
    series: dict[bytes, list[str | None]] = {}
    done = threading.Event()

    def hold_one(_: int, forward: Forward) -> Answer | None:
        series.setdefault(forward.body, []).append(forward.headers["Idempotency-Series"])
        if forward.body == b"held" and "Idempotency-Age" not in forward.headers:
            done.wait()
            return None
        return forward()

    with relay(cluster, hold_one) as first, relay(cluster, hold_one) as second:
        db = hedged([first, second])
        for value in ["earlier", "held", "later"]:
            db.put(name, "k", value)
        done.set()
    assert series[b"held"][0]
    assert len(set(series[b"held"])) == 1
    assert series[b"held"][0].split(":")[0] != series[b"later"][0].split(":")[0]


@pytest.mark.parametrize("status", [412, 503])
def test_a_hedge_without_success_leaves_the_result_to_the_first_attempt(
    cluster: Cluster, hedged: Connect, name: str, status: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 3600)
    refused = threading.Semaphore(0)

    def refuse(_: int, __: Forward) -> Answer:
        refused.release()
        return answer(status=status)

    with relay(cluster, lambda _, forward: refused.acquire() and forward()) as first, relay(cluster, refuse) as second:
        assert hedged([first, second]).put(name, "k", "v", if_absent=True).etag
        with pytest.raises(ConditionFailed) as raised:
            hedged([first, second]).put(name, "k", "v", if_absent=True)
    assert raised.value.maybe_applied == (status == 503)


def test_only_small_requests_that_are_safe_to_overlap_are_hedged() -> None:
    attempts = _nodes.Attempts(_nodes.Nodes("a:1,b:1", {}), is_write=True)
    assert not attempts.may_hedge("GET", "/v1/watch/b", b"")
    assert not attempts.may_hedge("POST", "/v1/kv/b", b"")
    attempts.may_overlap = True
    assert attempts.may_hedge("PUT", "/v1/kv/b/k", b"")
    assert not attempts.may_hedge("PUT", "/v1/kv/b/k", bytes(_hedging.BODY_BYTES_MAX + 1))


def test_the_delay_follows_the_latency_of_its_kind() -> None:
    hedging = Hedging()
    for responses, latency, delay in [(64, 0.001, 0.05), (1, 5, 0.05), (8, 0.2, 0.4), (64, 0.04, 0.08)]:
        for _ in range(responses):
            hedging.record("get", "a", 0, latency)
        assert hedging.delay("get") == delay
    assert hedging.delay("put") == _hedging.DELAY_SECONDS_UNMEASURED


def test_a_slow_node_that_answers_causes_under_two_percent_of_hedges() -> None:
    hedging = Hedging()
    hedges = 0
    for now in range(6400):
        hedging.record("get", "a", 0, now)
        hedging.avoid("a", now)
        hedges += hedging.admit("a", "b", 0.05, 0, now)
    assert hedges == 103


def test_without_a_budget_one_hedge_frees_all_callers_of_a_frozen_node() -> None:
    hedging = Hedging()
    hedging.budget = 0
    assert hedging.admit("b", "a", 0.05, 0, 1), "each node has its own overdraft"
    for loser, admitted in [("a", 1), ("b", 64), ("c", 0)]:
        assert sum(hedging.admit("a", "b", 0.05, 0, 1) for _ in range(64)) == admitted
        hedging.avoid(loser, 1)
    assert not hedging.is_avoided("a", 1 + _hedging.AVOIDED_SECONDS)
