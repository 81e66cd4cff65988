"""Transactions, with the conditions and lifetimes that their calls can have."""

import asyncio
import runpy
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from relay import relay

import rondo
from rondo import Batch, ConditionFailed
from rondo._exchange import Line
from rondo._transaction import primary

BUCKET = "counters"


def read(db, *keys):
    calls = Batch()
    for key in keys:
        calls.get(BUCKET, key)
    return [entry.value.json() if entry else None for entry in db.transaction(calls)]


def test_the_primary_is_the_lowest_key_that_is_written():
    def primary_of(*calls):
        return primary([Line({"op": op, "bucket": bucket, "key": key}) for op, bucket, key in calls])

    assert primary_of(("check", "a", "a"), ("put", "b", "é"), ("add", "b", "z")) == ("b", "z")
    assert primary_of(("put", "a-b", "a"), ("delete", "a", "z")) == ("a", "z")
    assert primary_of(("get", "b", "b"), ("get", "b", "a")) == ("b", "a")


def test_all_calls_take_effect_or_none(db, name):
    ann, bob, gone = (f"{name}/{key}" for key in ("ann", "bob", "gone"))
    db.put(BUCKET, ann, 50)
    calls = Batch().add(BUCKET, bob, 30).add(BUCKET, ann, -30, min=0).check(BUCKET, name, if_absent=True)
    calls.delete(BUCKET, gone, if_unchanged=db.get(BUCKET, gone))
    for _ in range(2):
        assert [entry.value.json() for entry in db.transaction(calls, idempotency_key=name)[:2]] == [30, 20]
    with pytest.raises(ConditionFailed) as refused:
        db.transaction(calls)
    assert (refused.value.problem["line"], refused.value.problem["key"], refused.value.maybe_applied) == (2, ann, False)
    assert read(db, ann, bob, gone) == [20, 30, None]
    assert db.transaction(Batch()) == []


def test_the_example_of_the_manual(db, name, tmp_path):
    page = (Path(__file__).parents[4] / "docs/clients/python.md").read_text()
    code = page.split("## Transactions")[1].split("```python")[1].split("```")[0]
    db.request("PUT", f"/v1/buckets/{name}", {"mode": "linearizable"})
    (tmp_path / "example.py").write_text(code.replace("accounts", name))
    runpy.run_path(str(tmp_path / "example.py"), {"db": db, "rondo": rondo})
    assert [db.get(name, key).value.json() for key in ("ann", "bob")] == [50, 50]


def test_a_transaction_whose_answer_is_lost_counts_once(cluster, connect, db, name):
    def lose_first(number, forward):
        answer = forward()
        return answer if number else None

    with relay(cluster, lose_first) as url:
        connect([url]).transaction(Batch().add(BUCKET, f"{name}/a", 1).add(BUCKET, f"{name}/b", 2))
    assert read(db, f"{name}/a", f"{name}/b") == [1, 2]


def test_the_function_runs_again_if_any_key_that_it_has_seen_has_changed(cluster, db, name):
    keys = [f"{name}/{key}" for key in ("written", "read", "absent", "deleted")]
    db.batch(Batch().put(BUCKET, keys[0], 0).put(BUCKET, keys[1], 0))
    rivals = iter(keys)

    def add_up(*seen):
        if rival := next(rivals, None):
            assert cluster.send("PUT", f"/v1/kv/{BUCKET}/{rival}", b"10").status == 204
        return Batch().put(BUCKET, keys[0], sum(it.value.json() for it in seen if it)).delete(BUCKET, keys[3])

    assert len(db.transact([(BUCKET, key) for key in keys], add_up)) == 2
    assert read(db, *keys) == [40, 10, 10, None]


def test_a_refusal_counts_only_if_the_function_has_seen_the_present_values(cluster, db, name):
    def take_next(last):
        for key in () if last else (f"{name}/0", name):
            assert cluster.send("PUT", f"/v1/kv/{BUCKET}/{key}", b"1").status == 204
        return Batch().put(BUCKET, f"{name}/{last.value.json() if last else 0}", 7, if_absent=True)

    db.transact([(BUCKET, name)], take_next)
    assert read(db, f"{name}/0", f"{name}/1") == [1, 7]
    with pytest.raises(ConditionFailed):
        db.transact([(BUCKET, name)], take_next)
    with pytest.raises(ValueError, match="cannot have another condition"):
        db.transact([(BUCKET, name)], lambda _: Batch().put(BUCKET, name, 1, if_exists=True))
    with pytest.raises(TypeError, match="pair"):
        db.transact((BUCKET, name), lambda _: None)
    assert db.transact([(BUCKET, name)], lambda _: None) == []


def test_concurrent_functions_lose_no_change(connect, name):
    db, keys = connect(timeout=120), [(BUCKET, f"{name}/a"), (BUCKET, f"{name}/b")]

    def move(*seen):
        left, right = (entry.value.json() if entry else 0 for entry in seen)
        assert left + right == 0
        return Batch().put(*keys[0], left - 1).put(*keys[1], right + 1)

    with ThreadPoolExecutor(4) as clients:
        list(clients.map(lambda _: db.transact(keys, move), range(12)))
    assert read(db, keys[0][1], keys[1][1]) == [-12, 12]


@pytest.mark.usefixtures("environment")
def test_the_function_may_be_async(loop, name):
    async def run():
        async with rondo.AsyncClient() as db:

            async def create(_):
                return Batch().put(BUCKET, name, len(await db.batch(Batch().get(BUCKET, name))))

            await db.transact([(BUCKET, name)], create)
            return (await db.get(BUCKET, name)).value.json()

    assert asyncio.run_coroutine_threadsafe(run(), loop).result() == 1


@pytest.mark.parametrize("as_request", [{}, {"headers": {"Rondo-Timeout": "20s"}}])
def test_a_held_seat_is_sold_for_good_or_released(db, name, as_request):
    held = {"if_fields": {"/status": "held", "/by": 7}, **as_request}
    db.put(BUCKET, name, {"status": "held", "by": 7}, ttl="1h")
    assert db.add(BUCKET, name, 1, field="/n", **held) == 1
    db.patch(BUCKET, name, {"status": "sold"}, ttl="none", **held)
    with pytest.raises(ConditionFailed):
        db.renew(BUCKET, name, "1h", **held)
    with pytest.raises(ConditionFailed):
        db.delete(BUCKET, name, **held)
    assert db.get(BUCKET, name).value.expires is None
    with pytest.raises(ValueError, match="if_fields"):
        db.delete(BUCKET, name, if_fields={}, **as_request)
    db.delete(BUCKET, name, if_fields={"/status": "sold"}, **as_request)
    assert not db.get(BUCKET, name)
