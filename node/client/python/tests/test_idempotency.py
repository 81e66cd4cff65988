"""A caller's own idempotency key has the same promise as over HTTP."""

from datetime import UTC, datetime, timedelta

import pytest
from relay import answer, relay
from test_faults import proxy

from rondo import Batch, BatchFailed, RondoError, Value

BETWEEN = 10


@pytest.mark.parametrize("own", [{"idempotency_key": "own"}, {"headers": {"idempotency-key": "own"}}])
def test_each_write_counts_once_after_other_writes(db, name, own):
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    writes = [
        ("counters", lambda key: db.add("counters", key, -10, field="/n", **own)),
        ("documents", lambda key: db.add("documents", key, -10, field="/n", **own)),
        ("documents", lambda key: db.patch("documents", key, {"n": -1}, **own)),
        ("counters", lambda key: db.json_patch("counters", key, [{"op": "remove", "path": "/n"}], **own)),
        (name, lambda key: db.put(name, key, "first", **own)),
        (name, lambda key: db.put(name, key, Value(b"first", expires=tomorrow), **own)),
        (name, lambda key: db.delete(name, key, **own)),
    ]
    for number, (bucket, write) in enumerate(writes):
        db.put(bucket, key := f"{name}/{number}", {"n": 100})
        write(key)
        for later in range(BETWEEN):
            db.put(bucket, key, {"n": later})
        write(key)
        assert db.get(bucket, key).value.json() == {"n": BETWEEN - 1}, number


def test_a_write_is_the_same_as_one_over_http(cluster, db, name):
    assert cluster.send("POST", f"/v1/kv/counters/{name}?add=5", None, Idempotency_Key="sum").status == 200
    assert db.add("counters", name, 5, idempotency_key="sum") == 5
    sent = {"Idempotency-Key": "put", "Content-Type": "a/b"}
    assert cluster.send("PUT", f"/v1/kv/{name}/k", b"first", **sent).status == 204
    db.put(name, "k", "later")
    db.put(name, "k", Value(b"first", "a/b"), idempotency_key="put")
    assert db.get(name, "k").value.text == "later"


def test_a_batch_counts_once_and_is_the_same_as_one_over_http(cluster, db, name):
    keys, batch = [f"{name}/a", f"{name}/a", f"{name}/b"], Batch()
    for key in keys:
        batch.add("counters", key)
    assert [sum.value.json() for sum in db.batch(batch, idempotency_key="own")] == [1, 2, 1]
    for _ in range(BETWEEN):
        db.add("counters", keys[0])
    db.batch(batch, idempotency_key="own")
    lines = "\n".join(f'{{"op":"add","bucket":"counters","key":"{key}","add":1}}' for key in keys)
    assert cluster.send("POST", "/v1/batch", lines.encode(), Idempotency_Key="own").status == 200
    assert [db.get("counters", key).value.json() for key in keys[1:]] == [2 + BETWEEN, 1]


def test_a_line_is_not_repeated_after_a_later_one_on_its_key(cluster, connect, db, name):
    def refuse_two(number, forward):
        return forward() if number else answer('{"status":429}', '{"status":204}', '{"status":429}')

    batch = Batch().put(name, "a", "1").delete(name, "a").put(name, "b", "2")
    with relay(cluster, refuse_two) as url, pytest.raises(BatchFailed, match="1 of 3"):
        connect(url).batch(batch, idempotency_key="own")
    assert list(db.keys(name)) == ["b"]


def test_an_update_counts_once_or_is_refused(db, name):
    def pay(balance):
        return (balance.value.json() if balance else 0) - 10

    assert db.update("counters", name, pay, idempotency_key="own").value.json() == -10
    # After the first round, the function computes the value of the first call again.
    for present in (-10 + BETWEEN, -10 + 2 * BETWEEN):
        for _ in range(BETWEEN):
            db.add("counters", name)
        assert db.update("counters", name, pay, idempotency_key="own").value.json() == present
    with pytest.raises(RondoError, match="linearizable"):
        db.update(name, "k", pay, idempotency_key="own")


@pytest.mark.parametrize(
    ("trouble", "reads"), [("none", [1, 1]), ("lost answer", [2, 2]), ("earlier cluster version", [2, 2])]
)
def test_an_update_reads_again_only_if_the_mark_does_not_tell(cluster, connect, db, name, trouble, reads):
    seen = []

    def decide(_, forward):
        seen.append((forward.method, forward.path))
        is_first_write = forward.method == "POST" and seen.count(seen[-1]) == 1
        if is_first_write and trouble == "earlier cluster version":
            problem = '{"type":"urn:rondo:problem:bad-parameter","status":400,"parameter":"Rondo-Min-Version"}'
            return answer(problem, status=400)
        answered = forward()
        return None if is_first_write and trouble == "lost answer" else answered

    with relay(cluster, decide) as url:
        for expected, count in zip(("done", "open"), reads, strict=True):
            seen.clear()
            updated = connect(url).update("counters", name, lambda _: "done", idempotency_key="own")
            assert (updated.value.data, seen.count(("GET", f"/v1/kv/counters/{name}"))) == (expected.encode(), count)
            db.put("counters", name, "open")


def test_an_age_grows_with_each_attempt_and_an_empty_key_is_none(connect):
    def sent_for(**options):
        sent = []
        with (
            proxy(502, before=lambda request, _: sent.append(request.headers)) as (url, _),
            proxy(400, before=lambda request, _: sent.append(request.headers)) as (other, _),
            pytest.raises(RondoError, match="400"),
        ):
            connect([url, other]).add("b", "k", **options)
        return sent

    for age in ({"idempotency_age": timedelta(hours=1)}, {"headers": {"Idempotency-Age": "3600000"}}):
        first, second = (int(sent["Idempotency-Age"]) for sent in sent_for(idempotency_key="own", **age))
        assert 3_600_000 < first <= second
    first, second = (sent["Idempotency-Key"] for sent in sent_for(headers={"Idempotency-Key": ""}))
    assert first and first == second


def test_a_key_that_would_have_no_effect_is_refused(db):
    both = {"idempotency_key": "a", "headers": {"Idempotency-Key": "b"}}
    for options in ({"idempotency_key": ""}, {"idempotency_key": "é"}, {"idempotency_age": 1}, both):
        with pytest.raises(ValueError, match=r"(?i)idempotency"):
            db.put("b", "k", "v", **options)
    with pytest.raises(ValueError, match="client's `batch`"):
        Batch().add("b", "k", idempotency_key="own")
