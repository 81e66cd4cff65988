"""The operations and options that the other tests leave out."""

import pytest
from cluster import Answer, Cluster
from relay import Forward, relay

from rondo import Batch, BatchFailed, Client, ConditionFailed, Entry, RondoError, Value, new_key


def test_bounds_and_tests_refuse_like_conditions(db: Client, name: str) -> None:
    steps = [{"op": "test", "path": "/owner", "value": None}, {"op": "add", "path": "/owner", "value": "me"}]
    db.put("counters", name, {"left": 1, "owner": None})
    batch = Batch().add("counters", name, -1, field="/left", min=0).json_patch("counters", name, steps)
    assert db.batch(batch.get("counters", name, field="/owner"))[2].value.json() == "me"
    with pytest.raises(BatchFailed) as raised:
        db.batch(batch)
    assert list(map(type, raised.value.results)) == [ConditionFailed, ConditionFailed, Entry]
    for amount, bound in [(-1, {"min": 0}), (1, {"max": 0})]:
        with pytest.raises(ConditionFailed):
            db.add("counters", name, amount, field="/left", **bound)
    for headers in [{}, {"X-Request-Id": "claim"}]:
        with pytest.raises(ConditionFailed):
            db.json_patch("counters", name, steps, headers=headers)
    with pytest.raises(TypeError, match="list"):
        db.json_patch("counters", name, steps[0])
    assert db.get("counters", name).value.json() == {"left": 0, "owner": "me"}


def test_a_read_can_leave_out_data(db: Client, name: str) -> None:
    key = new_key()
    assert not db.head(name, key)
    written, head = db.put(name, key, Value(b"abcdef", "a/b", meta={"by": "me"})), db.head(name, key)
    assert (head.etag, head.bytes, head.value) == (written.etag, 6, Value(b"", "a/b", meta={"by": "me"}))
    part = db.get(name, key, headers={"range": "bytes=1-2"})
    assert part.value.text == "bc" and db.get(name, key, if_changed=part) is part
    db.batch(Batch().raw({"op": "put", "bucket": name, "key": key, "siblings": [{"text": "1"}, {"text": "2"}]}))
    assert len(db.get(name, key, if_changed=part).values) == 2 and db.head(name, key) and key < new_key()


def test_a_write_with_headers_keeps_its_other_options(db: Client, name: str) -> None:
    value = Value(b"\xff", "image/x", "br", {"by": "Zoë", "at": "Zo\udceb"})
    written = db.put(name, "..", value, quorum="sloppy", w="all", if_absent=True)
    assert db.get(name, "..", quorum="sloppy").value == value
    with pytest.raises(ConditionFailed):
        db.delete(name, "..", headers={"If-Unmodified-Since": "Thu, 01 Jan 2015 00:00:00 GMT"})
    db.delete(name, "..", if_unchanged=written, quorum="strict")
    with pytest.raises(ConditionFailed):
        db.put(name, "..", "", if_exists=True, quorum="strict")
    db.patch("documents", name, {"a": 1}, ttl="1h", keep_ttl=True, quorum="strict")
    document = db.get("documents", name, conflicts=True).value
    assert document.expires and document.json() == {"value": {"a": 1}, "conflicts": {}}
    with pytest.raises(RondoError, match="Rondo-Quorum"):
        db.add("documents", name, quorum="other")
    with pytest.raises(ValueError, match="batch"):
        Batch().delete(name, "k", quorum="sloppy")


def test_an_addition_is_one_request(cluster: Cluster, connect: type[Client], name: str) -> None:
    with relay(cluster, lambda number, forward: None if number else forward()) as url:
        assert connect(url).add("counters", name, 7) == 7


def test_an_addition_counts_once_in_a_cluster_without_receipts(cluster: Cluster) -> None:
    def lose_and_crowd_out(_: int, forward: Forward) -> Answer | None:
        before, answer = db.get("sums", "k"), forward()
        if db.get("sums", "k") == before:
            return answer
        held.send("POST", "/v1/batch", b'{"op":"add","bucket":"sums","key":"k","add":0}\n' * 130)
        return None

    held = Cluster(cluster.binary, "a")
    held.environment |= {"RONDO_UPGRADE__HOLD": "true", "RONDO_UPGRADE__FOUNDING_VERSION": "7", "RONDO_N": "1"}
    with held, Client(held.url()) as db, relay(held, lose_and_crowd_out) as url:
        db.request("PUT", "/v1/buckets/sums", {"mode": "linearizable"})
        assert [db.batch(Batch().add("sums", "k"))[0].value.json(), db.add("sums", "k")] == [1, 2]
        for add in [lambda client: client.add("sums", "k"), lambda client: client.batch(Batch().add("sums", "k"))]:
            with Client([url, held.url()], hedging=False) as client, pytest.raises(RondoError) as raised:
                add(client)
            assert raised.value.maybe_applied
        assert db.get("sums", "k").value.json() == 4


@pytest.mark.parametrize("bucket", ["plain", "counters", "documents"])
def test_a_key_without_a_value_can_be_unchanged(db: Client, name: str, bucket: str) -> None:
    seen = db.get(bucket, name)
    writes = [
        lambda: db.delete(bucket, name, if_unchanged=seen).etag,
        lambda: db.delete(bucket, name, if_unchanged=seen, headers={"X-Request-Id": "plain"}).etag,
        lambda: db.renew(bucket, name, "1h", if_unchanged=seen, after=seen),
    ]
    batch = Batch().delete(bucket, name, if_unchanged=seen)
    assert [write() for write in writes] == [None] * 3 and db.batch(batch)[0].context
    written = db.put(bucket, name, {})
    for write in writes:
        with pytest.raises(ConditionFailed) as raised:
            write()
        assert raised.value.problem["etag"] == written.etag and raised.value.problem["context"]
    with pytest.raises(BatchFailed, match="412"):
        db.batch(batch)
    assert db.get(bucket, name).value.expires is None


def test_a_call_can_have_another_token(db: Client, name: str) -> None:
    with pytest.raises(RondoError, match="401"):
        db.get(name, "k", headers={"Authorization": "Bearer unknown"})
