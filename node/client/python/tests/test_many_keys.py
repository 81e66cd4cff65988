"""Batches, listings with values, and deletes of many keys."""

from datetime import UTC, datetime

import pytest
from cluster import Answer, Cluster
from relay import Forward, relay

from rondo import Batch, BatchFailed, Client, ConditionFailed, Entry, RondoError, Value
from rondo._batch import REQUEST_BYTES_MAX, REQUEST_LINES_MAX, requests


def puts(bucket: str, keys: str) -> Batch:
    batch = Batch()
    for place, key in enumerate(keys):
        batch.put(bucket, key, place)
    return batch


def stored(db: Client, bucket: str) -> dict[str, object]:
    return {item.key: item.value.json() for item in db.items(bucket)}


def test_a_batch_answers_as_single_calls_do(db: Client, name: str) -> None:
    nothing, value = db.get(name, "two"), Value(b"\xff\n", "image/x", "br", {"by": "Zoë"})
    # With an owner that lags, two reads of the same value can have different contexts: one cites the latest receipts.
    batch = Batch().put(name, "one", value, ttl="1h", w="all")
    batch.put(name, "gone", "", w="all").delete(name, "gone", w="all")
    batch.put(name, "two", [1], after=nothing, w="all").put(name, "two", "2", after=nothing, w="all")
    batch.patch("documents", name, {"n": 5}).add("documents", name, 2, field="/n", if_exists=True)
    keys = ["one", "two", "gone", "never"]
    for key in keys:
        batch.get(name, key)
    results = db.batch(batch)
    assert results[6].value.json() == 7 and results[7:] == [db.get(name, key) for key in keys]
    db.delete(name, "one", if_unchanged=results[0])
    again = Batch().add("counters", name)
    assert [db.batch(again)[0].value.json() for _ in range(2)] == [1, 2] and db.batch(Batch()) == []


def test_a_failed_call_raises_and_leaves_the_others_alone(db: Client, name: str) -> None:
    with pytest.raises(BatchFailed, match="2 of 4") as raised:
        db.batch(puts(name, "a").put(name, "a", 1, if_absent=True).get(name, "").put(name, "b", 3))
    assert list(map(type, raised.value.results)) == [Entry, ConditionFailed, RondoError, Entry]
    assert raised.value.maybe_applied and stored(db, name) == {"a": 0, "b": 3}


def test_a_request_is_limited_and_has_no_key_twice() -> None:
    def sizes(batch: Batch) -> list[int]:
        return list(map(len, requests(batch._lines)))

    large = bytes(REQUEST_BYTES_MAX)
    assert sizes(puts("b", "aabbca")) == [3, 2, 1]
    assert sizes(puts("b", "".join(map(chr, range(REQUEST_LINES_MAX + 1))))) == [REQUEST_LINES_MAX, 1]
    assert sizes(Batch().put("b", "1", large).get("b", "2").get("b", "3").put("b", "4", large)) == [1, 2, 1]


def test_a_batch_keeps_the_order_of_a_key_under_a_limit(cluster: Cluster, connect: type[Client], name: str) -> None:
    db = connect(cluster.url())
    db.request("PUT", f"/v1/buckets/{name}", {"limits": {"requests_per_second": 2}})
    db.batch(puts(name, "abcca"))
    assert stored(db, name) == {"a": 4, "b": 1, "c": 3}


def test_a_batch_whose_answer_is_cut_off_does_nothing_twice(
    cluster: Cluster, connect: type[Client], db: Client, name: str
) -> None:
    def cut(_: int, forward: Forward) -> Answer:
        answer = forward()
        answer.body = answer.body[: answer.body.index(b"\n") + 14]
        db.put(name, "b", 9)
        return answer

    with relay(cluster, cut) as url:
        assert connect([url, cluster.url()]).batch(puts(name, "ab").add("counters", name))[2].value.json() == 1
    assert stored(db, name) == {"a": 0, "b": 9} and db.get("counters", name).value.json() == 1


def test_a_batch_ends_in_an_outage(cluster: Cluster, connect: type[Client], name: str) -> None:
    def unavailable(_: int, forward: Forward) -> Answer:
        answer = forward()
        answer.status, answer.headers["Retry-After"] = 503, "3600"
        return answer

    with relay(cluster, unavailable) as url, pytest.raises(BatchFailed) as raised:
        connect(url).batch(puts(name, "aa").get(name, "b"))
    assert [error.maybe_applied for error in raised.value.results] == [True, False, False]


def test_a_listing_has_exact_values_or_details(db: Client, name: str) -> None:
    expires = datetime(datetime.now(UTC).year + 2, 1, 1, microsecond=1, tzinfo=UTC)
    value, nothing = Value(b'{"a":\n1.10}', "application/json", None, {"by": "Zo\udceb"}, expires), db.get(name, "two")
    written = db.put(name, "one\u2028", value)
    db.batch(Batch().put(name, "two", "1", after=nothing).put(name, "two", "2", after=nothing).put(name, "x/y", ""))
    [page] = db.pages(name, values=True, watch=True, delimiter="/")
    assert page.watch_id and page.keys == ["one\u2028", "two"] and page.items[0].value == value
    assert sorted(each.text for each in page.items[1].values) == ["1", "2"]
    [page] = db.pages(name, limit=2)
    assert [(each.siblings, each.bytes) for each in page.details] == [(1, 11), (2, 2)]
    assert page.details[0].etag == written.etag and not list(db.items(name, "none"))


@pytest.mark.parametrize("ending", [b"", b'{"op":"pu', b'{"error":{"status":503}}\n'])
def test_a_stream_without_its_end_is_repeated(
    cluster: Cluster, connect: type[Client], db: Client, name: str, ending: bytes
) -> None:
    def cut(_: int, forward: Forward) -> Answer:
        answer = forward()
        answer.body = answer.body.splitlines(keepends=True)[0] + ending
        return answer

    db.batch(puts(name, "abc"))
    with relay(cluster, cut) as url:
        assert stored(connect([url, cluster.url()]), name) == {"a": 0, "b": 1, "c": 2}


def test_a_delete_of_many_keys_stays_in_its_range(db: Client, name: str) -> None:
    db.batch(puts(name, "&abcd"))
    for prefix, bounds in [(None, {}), ("", {"after": ""}), ("", {"end": None})]:
        with pytest.raises(ValueError, match="empty"):
            db.delete_many(name, prefix, **bounds)
    with pytest.raises(TypeError, match="limit"):
        db.delete_many(name, "", limit=1)
    assert [db.delete_many(name, "&"), db.delete_many(name, "", after="a", end="d", w="quorum")] == [1, 2]
    assert list(db.keys(name)) == ["a", "d"]


def test_a_strict_bucket_is_emptied_only_on_purpose(db: Client, cluster: Cluster, name: str) -> None:
    assert cluster.send("PUT", f"/v1/buckets/{name}", b'{"strict":true}').status == 200
    db.batch(puts(name, "abc"))
    with pytest.raises(RondoError, match="delete_all"):
        db.delete_many(name, "")
    assert [db.delete_all(name, after="a"), db.delete_all(name)] == [2, 1]


def test_calls_on_many_keys_send_the_kind_of_their_quorum(db: Client, name: str) -> None:
    bucket = f"{name}~grouped"
    db.put(bucket, "room/1", "text")
    calls = [
        lambda kind: len(list(db.keys(bucket, "room/", quorum=kind))),
        lambda kind: len(list(db.items(bucket, "room/", quorum=kind))),
        lambda kind: db.count(bucket, "room/", quorum=kind),
        lambda kind: db.delete_many(bucket, "room/", quorum=kind),
    ]
    for call in calls:
        with pytest.raises(RondoError, match="quorum"):
            call("other")
        assert call("strict") == 1


def test_whatever_a_node_accepts_is_delivered_beside_its_neighbours(cluster: Cluster, db: Client, name: str) -> None:
    assert cluster.send("PUT", f"/v1/buckets/{name}", b'{"keep_changes":"1d"}').status == 200
    watch_id = next(db.pages(name, watch=True)).watch_id
    deep = b'[{"]\\"":' * 50_000 + b"1" + b"}]" * 50_000
    data = [deep, b"9" * 5_000, b'"\\ud800"', b"\xff\0\n\n", b"", b"a\n\nid: 1\n\n"]
    keys = ["--help", "..", "a\0b", "a\r\n\nb\u2028\x85", "\x01" * 1024, "%00?#"]
    values = [Value(each, "application/json", "gzip", {"base64": "\udcff"}) for each in data]
    stored = {key: {value.data} for key, value in zip(keys, values, strict=True)} | {"siblings": set(data)}
    for key, value in zip(keys, values, strict=True):
        db.put(name, key, value)
    before = db.get(name, "siblings")
    for value in values:
        db.put(name, "siblings", value, after=before)
    gets = Batch()
    for key in stored:
        gets.get(name, key)
    exact, as_text = "\udcff", "\ufffd"
    for found, meta in (
        ({key: db.get(name, key).values for key in db.keys(name)}, exact),
        ({key: entry.values for key, entry in zip(stored, db.batch(gets), strict=True)}, as_text),
        ({item.key: item.values for page in db.pages(name, values=True) for item in page.items}, exact),
        ({it.key: it.values for it in db.watch(name, after=watch_id, values=True, once=True) if it.key}, exact),
    ):
        assert {key: {value.data for value in read} for key, read in found.items()} == stored
        assert all(value.meta == {"base64": meta} for read in found.values() for value in read)


def test_the_requests_of_a_batch_pass_a_proxy_that_takes_one_mebibyte():
    batch = Batch()
    for key in range(1000):
        batch.put("b", str(key), bytes(1100))
    bodies = [b"\n".join(line.text() for line in request) for request in requests(batch._lines)]
    assert [len(body) <= 1 << 20 for body in bodies] == [True, True]
