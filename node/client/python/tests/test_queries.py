"""Listings that find keys by field."""

import json
import runpy
import warnings
from decimal import Decimal
from pathlib import Path

import pytest
from cluster import Answer, Cluster
from relay import Forward, relay

from rondo import Batch, Client, RondoError, SkippedKeys, Unavailable
from rondo._ranges import PAGE_VALUES


def fill(db: Client, bucket: str, values: dict[str, dict[str, object]]) -> None:
    """The index `by` has the fields `a` and `b`, and `a` has only that one."""
    db.request("PUT", f"/v1/buckets/{bucket}", {"indexes": {"by": ["/a", "/b"], "a": ["/a"]}})
    batch = Batch()
    for key, value in values.items():
        batch.put(bucket, key, value)
    db.batch(batch)


def test_hits_come_in_the_order_of_their_fields_across_pages(db: Client, name: str) -> None:
    count = PAGE_VALUES + 5
    fill(db, name, {f"{number:03}": {"a": "open", "b": -number} for number in range(count)} | {"x": {"a": "", "b": 0}})
    expected = [f"{number:03}" for number in reversed(range(count))]
    assert list(db.keys(name, index="by", eq="open")) == expected
    assert [item.value.json()["b"] for item in db.items(name, index="by", eq="open")] == list(range(1 - count, 1))
    assert list(db.keys(name, index="by", eq="open", gt=-3, lte=-1, reverse=True)) == ["001", "002"]
    assert list(db.keys(name, index="by", eq="open", gte=-1, lt=None, limit=1)) == ["001"]
    assert list(db.keys(name, index="by", eq=("open", -7))) == ["007"]
    assert list(db.keys(name, "op", index="by", limit=2)) == expected[:2]


def test_a_query_can_be_for_one_group(db: Client, name: str) -> None:
    bucket = f"{name}~grouped"
    db.request("PUT", f"/v1/buckets/{bucket}", {"indexes": {"by": ["group", "/by"]}})
    for key in ("a b/1", "a/1", "/1"):
        db.put(bucket, key, {"by": "ann"})
    assert [list(db.keys(bucket, index="by", group=group, eq="ann")) for group in ("a b", "")] == [["a b/1"], ["/1"]]
    assert [item.key for item in db.items(bucket, "a/")] == ["a/1"]
    with pytest.raises(ValueError, match="needs the name of an `index`"):
        list(db.keys(bucket, group="a"))


def test_the_query_of_the_manual(db: Client, name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    page = (Path(__file__).parents[4] / "docs/clients/python.md").read_text()
    [code] = [block.split("```")[0] for block in page.split("```python") if block.startswith("\ndb.add_index(")]
    (tmp_path / "example.py").write_text(code.replace("orders", name))
    runpy.run_path(str(tmp_path / "example.py"), {"db": db})
    assert capsys.readouterr().out == "17 2031-01-31\n"


def test_a_value_finds_only_its_own_type(db: Client, name: str) -> None:
    values = [42, "42", 0, False, None, "null", "", 9.9, 'a "b" & é+']
    fill(db, name, {str(place): {"a": value} for place, value in enumerate(values)} | {"without": {}})
    for place, value in enumerate(values):
        assert list(db.keys(name, index="a", eq=value)) == [str(place)], value
    assert list(db.keys(name, index="a", eq=Decimal("9.90"))) == ["7"]


def test_a_bad_query_names_its_fault(db: Client, name: str) -> None:
    fill(db, name, {})
    for options, error, says in [
        ({"eq": 1}, ValueError, "index"),
        ({"index": ""}, ValueError, "index"),
        ({"index": "a", "eq": [1, 2]}, TypeError, r"\[1, 2\]"),
        ({"index": "a", "gt": float("nan")}, ValueError, "float"),
        ({"index": "other"}, RondoError, "by"),
        ({"index": "a", "after": "k"}, RondoError, "after"),
    ]:
        with pytest.raises(error, match=says):
            list(db.keys(name, **options))


def test_skipped_keys_are_never_silent(db: Client, name: str) -> None:
    fill(db, name, {"long": {"a": "x" * 600}, "short": {"a": "x"}})
    for call in (db.keys, db.items):
        with pytest.warns(SkippedKeys, match="may be missing: 1;") as warned:
            assert len(list(call(name, "x", index="a"))) == 1
        assert warned.pop(SkippedKeys).message.count == 1
    with warnings.catch_warnings(action="error", category=SkippedKeys):
        assert [next(db.pages(name, index="a", values=values)).skipped for values in (False, True)] == [1, 1]
        assert list(db.keys(name, index="a", skipped=True)) == ["long"]


def test_a_query_waits_for_its_index_and_then_says_so(
    cluster: Cluster, connect: type[Client], db: Client, name: str
) -> None:
    problem = {"type": "urn:rondo:problem:index-building", "detail": "the index is 40 % built", "progress": 40}

    def building(_: int, forward: Forward) -> Answer:
        answer = forward()
        answer.status, answer.body = 503, json.dumps(problem).encode()
        return answer

    fill(db, name, {"k": {"a": 1}})
    with relay(cluster, lambda number, forward: building(number, forward) if number < 3 else forward()) as url:
        assert list(connect(url).keys(name, index="a")) == ["k"]
    # The later attempts fail for another reason, which says less.
    with (
        relay(cluster, lambda number, forward: None if number else building(number, forward)) as url,
        pytest.raises(Unavailable, match="40 % built") as raised,
    ):
        list(connect(url, timeout=3).items(name, index="a"))
    assert raised.value.problem["progress"] == 40


def test_an_index_is_added_counted_and_dropped_and_a_hit_can_be_changed(db: Client, name: str) -> None:
    db.put(name, "k", {"a": "Open"})
    added = db.add_index(name, "by", ["/a", "/b"], ignore_case=True)
    assert db.indexes(name) == [added] and added.keep_missing
    assert db.count(name, index="by", eq="OPEN") == 1
    [found] = db.items(name, index="by", eq="OPEN")
    db.put(name, "k", {"a": "done"}, if_unchanged=found.version)
    assert (db.count(name, index="by", eq="OPEN"), db.count(name)) == (0, 1)
    with pytest.raises(RondoError, match="drop it first"):
        db.add_index(name, "by", "/a")
    replaced = db.add_index(name, "by", "/a", replace=True)
    assert db.drop_index(name, "by") == replaced
