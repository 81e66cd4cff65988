"""A late request also goes to a second node. No attempt here times out, so only a hedge gets past a silent node."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace

import pytest
from cluster import Answer, Cluster, eventually
from relay import Forward, answer, racing, relay, silent, unreachable
from test_faults import paused
from test_routing import first_owner, key_of

from rondo import Batch, BatchFailed, Client, ConditionFailed, _hedging, _nodes, _race
from rondo._hedging import Hedging
from rondo._http import Response
from rondo._probes import PENDING_MAX, PendingProbes

Connect = Callable[..., Client]


@pytest.fixture
def hedged(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> Connect:
    monkeypatch.setattr(_hedging, "DELAY_SECONDS_UNMEASURED", 0.01)
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 0)
    monkeypatch.setattr(_nodes, "PROBE_SECONDS_MAX", 3600)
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


def rejections_in_doubt(new: Callable[[], Client], bucket: str) -> list[bool]:
    """Makes a plain write and a batch, whose conditions fail."""
    with pytest.raises(ConditionFailed) as refused:
        new().put(bucket, "k", "v", if_exists=True)
    with pytest.raises(BatchFailed) as failed:
        new().batch(Batch().put(bucket, "k", "v", if_exists=True))
    return [refused.value.maybe_applied, failed.value.maybe_applied]


def test_a_rejection_beside_a_silent_attempt_is_in_doubt(cluster: Cluster, hedged: Connect, name: str) -> None:
    ended = threading.Event()
    with racing(cluster, lambda *_: ended.wait() and None, lambda _, forward: forward()) as endpoints:
        assert rejections_in_doubt(lambda: hedged(endpoints()), name) == [True, True]
        ended.set()


def test_a_final_rejection_does_not_wait_for_a_silent_attempt(
    cluster: Cluster, db: Client, hedged: Connect, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 3600)
    replaced = db.put("counters", name, 1)
    db.put("counters", name, 2)

    ended = threading.Event()
    with racing(cluster, lambda *_: ended.wait() and None, lambda _, forward: forward()) as endpoints:
        with pytest.raises(ConditionFailed) as refused:
            hedged(endpoints()).put("counters", name, 3, if_unchanged=replaced)
        with pytest.raises(BatchFailed) as failed:
            hedged(endpoints()).batch(Batch().put("counters", name, 3, if_unchanged=replaced))
        ended.set()

    assert [refused.value.maybe_applied, failed.value.maybe_applied] == [False, False]


@pytest.mark.parametrize(("scheme", "server"), [("https", silent), ("http", unreachable)])
def test_a_rejection_does_not_wait_for_an_attempt_in_its_handshake(
    cluster: Cluster, hedged: Connect, name: str, scheme: str, server: Callable, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_nodes, "GRACE_SECONDS_MIN", 3600)
    with server() as (host, port):
        new = partial(hedged, [f"{scheme}://{host}:{port}", cluster.url()])
        assert rejections_in_doubt(new, name) == [False, False]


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

    with racing(cluster, hold, lambda _, forward: forward()) as endpoints:
        assert hedged(endpoints()).add(bucket, name) == 1
        eventually("the first attempt", lambda: held)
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

    with racing(cluster, lambda _, forward: refused.acquire() and forward(), refuse) as endpoints:
        assert hedged(endpoints()).put(name, "k", "v", if_absent=True).etag
        with pytest.raises(ConditionFailed) as raised:
            hedged(endpoints()).put(name, "k", "v", if_absent=True)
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
            hedging.record("get", latency)
        assert hedging.delay("get") == delay
    assert hedging.delay("put") == _hedging.DELAY_SECONDS_UNMEASURED


def test_a_slow_node_that_answers_causes_under_two_percent_of_hedges() -> None:
    hedging = Hedging()
    hedges = 0
    for now in range(6400):
        hedging.record("get", 1)
        hedges += hedging.admit("a", 0.05, now - 0.1, now)
    assert hedges == 103


def test_hedges_are_free_from_a_lost_race_until_a_won_one() -> None:
    hedging = Hedging()
    hedging.budget = 0
    hedging.note_loss("a", 1)
    assert all(hedging.admit("a", 0.05, 1, 1.1) for _ in range(64))
    assert not hedging.admit("b", 0.05, 1, 1.1)
    assert not hedging.admit("a", 0.05, 11, 11.1)

    hedging.note_win("a", 2)
    assert not hedging.admit("a", 0.05, 2, 2.1)
    assert hedging.admit("a", 0.05, 1.9, 2.1), "it was late before the win"


def test_without_a_budget_a_silent_node_gets_four_hedges_a_second() -> None:
    hedging = Hedging()
    hedging.budget = 0
    assert not hedging.admit("a", 0.05, 0, 0.24)
    assert not hedging.admit("a", 0.2, 0, 0.39)
    for now, admitted in [(1, 1), (1.24, 0), (1.25, 1)]:
        assert sum(hedging.admit("a", 0.05, 0, now) for _ in range(64)) == admitted
    assert hedging.admit("b", 0.05, 0, 1.25), "each node has its own overdraft"


def test_a_node_is_avoided_for_a_limited_time() -> None:
    hedging = Hedging()
    hedging.avoid("a", 1)
    assert hedging.is_avoided("a", 2)
    assert not hedging.is_avoided("a", 1 + _hedging.AVOIDED_SECONDS)


def test_probes_go_round_the_endpoints_and_slow_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_race, "time", SimpleNamespace(monotonic=lambda: 0))
    attempts = _nodes.Attempts(_nodes.Nodes("a:1,b:1,c:1", {}), is_write=False)
    race = next(attempts.make("GET", "/v1/kv/b/k", {}, b"")).race
    steps = [(race.next_spare(PendingProbes()).host, race.next_step_at) for _ in range(12)]
    assert steps == list(zip("bca" * 4, [0.05] * 9 + [0.5] * 3, strict=True))


def test_further_probes_wait_while_many_are_pending(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(_race, "time", clock)
    attempts = _nodes.Attempts(_nodes.Nodes("a:1", {}), is_write=False)
    race = next(attempts.make("GET", "/v1/kv/b/k", {}, b"")).race
    pending = PendingProbes()
    for probe in range(2 * PENDING_MAX):
        pending.begin(probe)

    assert race.next_spare(pending), "a first probe never waits"
    assert not race.next_spare(pending)

    clock.monotonic = lambda: 0.5
    assert race.next_spare(pending)
    assert not race.next_spare(pending)

    pending.note_response(PENDING_MAX)
    assert race.next_spare(pending), "the probes that were overtaken are silent"


def test_a_late_attempt_that_outruns_the_probes_ends_free_hedges() -> None:
    nodes = _nodes.Nodes("a:1", {})
    attempt = next(_nodes.Attempts(nodes, is_write=False).make("GET", "/v1/kv/b/k", {}, b""))
    first = attempt.request()
    nodes.hedging.budget = 0
    nodes.hedging.note_loss(first.address.place, time.monotonic())

    attempt.race.report_first(first, Response.of(200, []))
    now = time.monotonic()
    assert not nodes.hedging.admit(first.address.place, 0.05, now, now + 0.1)


def test_a_slow_handshake_does_not_raise_the_delay() -> None:
    nodes = _nodes.Nodes("a:1", {})
    attempts = _nodes.Attempts(nodes, is_write=False)
    attempt = next(attempts.make("GET", "/v1/kv/b/k", {}, b""))
    attempt.race.first = attempt.request()
    attempt.race.first.sent_at = time.monotonic()
    attempts.sent_at -= 3600

    attempts.settle(attempt.race, "get", "/v1/kv/b/k", Response.of(200, []))
    assert nodes.hedging.latencies["get"][0] < 3600
