"""Each call on a healthy cluster."""

import asyncio
import gzip
import json
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path

import pytest
from cluster import ADMIN_TOKEN, Answer, Cluster, eventually
from relay import Forward, relay

from rondo import AsyncClient, Client, ConditionFailed, Conflict, Locked, LockLost, RondoError, Value

KEYS = ["..", ".", "a/../b", "/", "a b+c?d#e%2F", "é\u2028\x85\n"]


def test_keys_and_values_stay_byte_for_byte(db, name):
    events = db.watch(name)
    assert next(events).kind == "watching"
    value = Value(gzip.compress(b"x"), "text/csv", "gzip", {"by": "Zoë"})
    for key in KEYS:
        written = db.put(name, key, value)
        assert db.get(name, key, r=1, after=written).value == value
        assert key in (event.key for event in events)
    assert list(db.keys(name)) == sorted(KEYS)
    assert list(db.keys(name, "a b+")) == [KEYS[4]]
    db.delete(name, "..")
    assert not db.get(name, "..")


def test_a_listing_has_several_pages(cluster, db, name):
    keys = [f"{number:04}" for number in range(1001)]
    lines = (json.dumps({"op": "put", "bucket": name, "key": key, "text": ""}) for key in keys)
    cluster.send("POST", "/v1/batch", "\n".join(lines).encode())
    assert list(db.keys(name)) == keys
    assert list(db.keys(name, after="9", reverse=True)) == keys[::-1]
    assert list(db.keys(name, limit=3, reverse=True)) == keys[:-4:-1]
    assert [item.key for item in db.items(name, after="0009", limit=150)] == keys[10:160]


def test_a_listing_has_folders_and_ends(db, name):
    for key in ("a", "b/1", "b/2", "c", "d/1"):
        db.put(name, key, "")
    assert list(db.keys(name, delimiter="/", reverse=True)) == ["d/", "c", "b/", "a"]
    assert [(page.keys, page.folders) for page in db.pages(name, delimiter="/")] == [(["a", "c"], ["b/", "d/"])]
    assert list(db.keys(name, after="a", end="c")) == ["b/1", "b/2"]


def test_a_watch_with_a_state_saves_its_place_only_after_the_work(
    cluster: Cluster, db: Client, name: str, tmp_path: Path
) -> None:
    def changes() -> set[str | None]:
        return {event.key for event in db.watch(name, state=tmp_path / "place", once=True)} - {None}

    assert cluster.send("PUT", f"/v1/buckets/{name}", b'{"keep_changes":"7d"}').status == 200
    assert changes() == set()
    db.put(name, "a", "1")
    db.put(name, "b", "2")
    failing = db.watch(name, state=tmp_path / "place", once=True)
    assert next(event for event in failing if event.key == "b").kind == "put"
    failing.close()
    assert "b" in changes()
    db.delete(name, "a")
    assert "a" in changes()
    with pytest.raises(RondoError, match="is for"):
        next(db.watch(name, "other", state=tmp_path / "place"))


def test_a_watch_without_changes_can_report_how_far_it_has_come(db: Client, name: str) -> None:
    def advances() -> bool:
        events = list(db.watch(name, after=page.watch_id, once=True, report_end=True))
        assert [(event.kind, event.key) for event in events] == [("watching", None), ("end", None)]
        return int(events[-1].id) > int(page.watch_id)

    [page] = db.pages(name, watch=True)
    eventually("a later id", advances)
    assert [event.kind for event in db.watch(name, after=page.watch_id, once=True)] == ["watching"]


def test_each_event_that_was_handled_is_progress(cluster: Cluster, db: Client, name: str, tmp_path: Path) -> None:
    assert cluster.send("PUT", f"/v1/buckets/{name}", b'{"keep_changes":"7d"}').status == 200
    list(db.watch(name, state=tmp_path / "place", once=True))
    for key in "abcde":
        db.put(name, key, "1", w="all")
    handled = []
    # Each of the three owners has an entry for each key.
    for _ in range(3 * 5):
        failing = db.watch(name, state=tmp_path / "place", once=True)
        handled += [event.key for event in islice(failing, 3)][1:2]
        failing.close()
    assert set(handled) == set("abcde")


def test_a_watch_goes_on_from_a_listing_with_values_and_expiry(db, name):
    [page] = db.pages(name, watch=True)
    stored = {
        "json": Value(b'{"a": 1.10, "value": [1e999]}', "application/json", meta={"by": "Zo\udceb"}),
        "large": Value(bytes(range(256)) * 8192, content_encoding="br"),
        "empty": Value(b"", "text/plain"),
    }
    for key, value in stored.items():
        db.put(name, key, value)
    events, seen = db.watch(name, after=page.watch_id, values=True, expiry=True), {}
    while not stored.keys() <= seen.keys():
        event = next(events)
        seen[event.key] = event.values
    assert seen == {None: None} | {key: (value,) for key, value in stored.items()}
    nothing = db.get(name, "two")
    db.put(name, "two", [1], after=nothing)
    db.put(name, "two", "2", after=nothing)
    assert sorted(value.data for value in next(e for e in events if e.kind == "conflict").values) == [b"2", b"[1]"]
    assert list(db.keys(name, siblings=True)) == ["two"]
    db.put(name, "short", "", ttl=1)
    assert ("expire", "short", ()) in ((event.kind, event.key, event.values) for event in events)


@pytest.mark.parametrize("bucket", ["documents", "counters"])
def test_a_document_changes_field_by_field(db, bucket, name):
    db.put(bucket, name, {"items": {"tea": 1, "jam": 1}}, ttl="1h")
    expires = db.get(bucket, name).value.expires
    db.patch(bucket, name, {"items": {"tea": None, "egg": 6}})
    assert [db.add(bucket, name, amount, field="/views", ttl=5, keep_ttl=True) for amount in (10, 0, -3)] == [10, 10, 7]
    db.update(bucket, name, lambda old: old.value.json() | {"by": "Zoë"})
    assert db.get(bucket, name, field="/items/egg").value.json() == 6 and not db.get(bucket, name, field="/items/tea")
    value = db.get(bucket, name).value
    assert (value.json(), value.expires) == ({"by": "Zoë", "items": {"egg": 6, "jam": 1}, "views": 7}, expires)
    with pytest.raises(TypeError, match="dict"):
        db.patch(bucket, name, '{"items":null}')


@pytest.mark.parametrize("bucket", ["documents", "counters"])
def test_an_absent_field_is_claimed_once(db: Client, bucket: str, name: str) -> None:
    db.patch(bucket, name, {"task": "mail"}, if_unchanged=db.get(bucket, name, field="/owner"))
    free = db.get(bucket, name, field="/owner")
    db.patch(bucket, name, {"owner": "ann"}, if_unchanged=free)
    with pytest.raises(ConditionFailed):
        db.patch(bucket, name, {"owner": "bob"}, if_unchanged=free)
    assert not free


@pytest.mark.parametrize("step", range(3))
def test_an_absent_field_never_has_the_etag_of_a_value_with_it(
    cluster: Cluster, connect: type[Client], db: Client, name: str, step: int
) -> None:
    def write_meanwhile(number: int, forward: Forward) -> Answer:
        answer = forward()
        if number <= step:
            db.patch("counters", name, {"owner" if number == step else "other": number})
        return answer

    db.put("counters", name, {})
    with relay(cluster, write_meanwhile) as url:
        owner = connect(url).get("counters", name, field="/owner")
    now = db.get("counters", name, field="/owner")
    assert owner.etag and (owner.etag != now.etag or owner.values == now.values)


@pytest.mark.parametrize("kind", [{"conflict": "merge"}, {"mode": "linearizable"}])
def test_additions_pass_a_limit_of_one_request_a_second(
    cluster: Cluster, connect: type[Client], name: str, kind: dict[str, str]
) -> None:
    properties = json.dumps({**kind, "limits": {"requests_per_second": 1}}).encode()
    assert cluster.send("PUT", f"/v1/buckets/{name}", properties).status == 200
    db = connect(cluster.url())
    assert [db.add(name, "k"), db.add(name, "k")] == [1, 2]


@pytest.mark.parametrize("bucket", ["eventual", "documents", "counters"])
def test_a_lifetime_is_renewed_only_while_there_is_a_value(db: Client, bucket: str, name: str) -> None:
    assert db.renew(bucket, name, 60) is None
    old, written = db.put(bucket, name, [1]), db.put(bucket, name, [2], ttl="1h")
    with pytest.raises(ConditionFailed):
        db.renew(bucket, name, 60, if_unchanged=old)
    renewed = db.renew(bucket, name, timedelta(days=2), if_unchanged=written)
    value = db.get(bucket, name).value
    assert value.json() == [2] and value.expires > datetime.now(UTC) + timedelta(days=1)
    db.delete(bucket, name, if_unchanged=renewed)
    assert db.renew(bucket, name, "1h") is None and not db.get(bucket, name)


@pytest.mark.parametrize("bucket", ["documents", "counters"])
def test_every_write_can_demand_that_its_key_exists(db: Client, bucket: str, name: str) -> None:
    writes = [
        lambda: db.put(bucket, name, {"a": 1}, if_exists=True),
        lambda: db.patch(bucket, name, {"a": 2}, if_exists=True),
        lambda: db.add(bucket, name, field="/a", if_exists=True),
        lambda: db.delete(bucket, name, if_exists=True),
    ]
    db.patch(bucket, name, {"a": 0}, if_absent=True)
    with pytest.raises(ConditionFailed):
        db.add(bucket, name, field="/a", if_absent=True)
    assert all(write() for write in writes)
    for write in writes:
        with pytest.raises(ConditionFailed):
            write()
    assert not db.get(bucket, name)


def test_a_request_reaches_any_route_at_most_once(
    cluster: Cluster, connect: type[Client], db: Client, name: str
) -> None:
    assert db.request("PUT", f"/v1/buckets/{name}", {"ttl": "1h"}).json()["ttl"] == 3600
    created = db.request("post", f"/v1/kv/{name}", "a,b", headers={"content-type": "text/csv"}).headers
    part = db.request("GET", created["Location"], headers={"Range": "bytes=2-"})
    assert (part.status, part.headers["Content-Type"], part.body) == (206, "text/csv", b"b")
    assert db.request("GET", created["Location"], headers={"If-None-Match": created["ETag"]}).status == 304
    with pytest.raises(ValueError, match="slash"):
        db.request("GET", "?limit=1")
    with relay(cluster, lambda _, forward: forward() and None) as url, pytest.raises(RondoError) as raised:
        connect([url, cluster.url()]).request("POST", f"/v1/kv/{name}", "c")
    assert raised.value.maybe_applied and len(list(db.keys(name))) == 2


def test_concurrent_writes_are_kept_until_an_update_merges_them(db, name):
    nothing = db.get(name, "cart")
    db.put(name, "cart", ["tea"], after=nothing)
    db.put(name, "cart", ["figs"], after=nothing)
    with pytest.raises(Conflict):
        db.get(name, "cart").value.json()
    with pytest.raises(Conflict):
        db.renew(name, "cart", 60)
    db.update(name, "cart", lambda cart: sorted(item for value in cart.values for item in value.json()))
    assert db.get(name, "cart").value.json() == ["figs", "tea"]


@pytest.mark.parametrize("bucket", ["eventual", "counters"])
def test_updates_lose_nothing_and_keep_type_metadata_and_lifetime(db, bucket, name):
    db.put(bucket, name, Value(b"0", "text/x-count", meta={"a": "b"}), ttl="1h")
    before = db.get(bucket, name).value

    def count(number):
        db.update(bucket, name, lambda old: max(value.json() for value in old.values) + 1)

    list(ThreadPoolExecutor(4 if bucket == "counters" else 1).map(count, range(12)))
    assert before.expires and db.get(bucket, name).value == replace(before, data=b"12")


def test_an_update_keeps_odd_metadata_and_the_lack_of_a_lifetime(cluster, db, name):
    cluster.put(f"{name}/k", "1", Rondo_Meta_Latin=b"Zo\xeb", Rondo_Meta_Utf="Zoë".encode())
    assert cluster.send("PUT", f"/v1/buckets/{name}", b'{"ttl":100}').status == 200
    db.update(name, "k", lambda _: "2")
    headers = cluster.send("GET", f"/v1/kv/{name}/k").headers
    assert [headers[f"Rondo-{name}"] for name in ("Meta-Latin", "Meta-Utf", "Expires")] == [
        "Zo\xeb",
        "Zo\xc3\xab",
        None,
    ]
    assert db.update(name, "new", lambda _: "1") and db.get(name, "new").value.expires
    db.put(name, "k", "3", ttl=timedelta(days=2), after=None)
    assert db.get(name, "k").value.expires > datetime.now(UTC) + timedelta(days=1)


def test_an_update_awaits_an_async_function(cluster, monkeypatch, name):
    async def change(old):
        await asyncio.sleep(0)
        return "new"

    async def update():
        async with AsyncClient(cluster.url(), ca_file=f"{cluster.folder}/certs/ca.pem") as db:
            await db.update(name, "k", change)

    monkeypatch.setenv("RONDO_TOKEN_FILE", f"{cluster.folder}/token")
    asyncio.run(update())
    assert cluster.send("GET", f"/v1/kv/{name}/k").body == b"new"


def test_conditions_and_mistakes_change_nothing(connect, db, name):
    first = db.put(name, "k", "1", if_absent=True)
    db.put(name, "k", "2", if_unchanged=first)
    for error, cause, call in [
        (ConditionFailed, "412", lambda: db.put(name, "k", "3", if_absent=True)),
        (ConditionFailed, "412", lambda: db.delete(name, "k", if_unchanged=first)),
        (TypeError, "if_match", lambda: db.put(name, "k", "3", if_match="x")),
        (TypeError, "None", lambda: db.update(name, "k", lambda _: None)),
        (RondoError, "400 .*9", lambda: db.put(name, "k", "3", w=9)),
        (RondoError, "401", lambda: connect(token="wrong").delete(name, "k")),
        (RondoError, "401", lambda: next(connect(token="wrong").watch(name))),
        (RondoError, "CERTIFICATE", lambda: connect(ca_file="").delete(name, "k")),
        (RondoError, "linearizable", lambda: db.lock("k", bucket=name).__enter__()),
        (ValueError, "http://", lambda: connect("ftp://127.0.0.1:1")),
        (ValueError, "HOST:PORT", lambda: connect("127.0.0.1:x")),
        (ValueError, "ASCII", lambda: connect(token="two\nlines")),
    ]:
        with pytest.raises(error, match=cause):
            call()
    assert db.get(name, "k").value.text == "2"


def test_a_lock_has_one_holder_and_tells_when_it_is_lost(db, name):
    with db.lock(name, ttl=30) as first:
        expires = db.get("locks", name).value.expires
        eventually("a renewal", lambda: db.get("locks", name).value.expires > expires)
        with pytest.raises(Locked), db.lock(name, wait=0.1):
            pass
        assert first.held
    with pytest.raises(LockLost) as lost, db.lock(name, ttl=30) as second:
        assert second.fence > first.fence and not first.held
        db.put("locks", name, "another holder")
        eventually("the loss", lambda: not second.held)
    assert isinstance(lost.value.__cause__, ConditionFailed)
    assert db.get("locks", name).value.text == "another holder"


def test_the_example_of_the_manual(cluster, monkeypatch):
    page = (Path(__file__).parents[4] / "docs/clients/python.md").read_text()
    code = re.sub(r'"http://.*?"', repr(cluster.url()), page.split("```python")[1].split("```")[0])
    monkeypatch.setenv("RONDO_TOKEN", ADMIN_TOKEN)
    monkeypatch.setenv("RONDO_CA_FILE", f"{cluster.folder}/certs/ca.pem")
    assert subprocess.check_output([sys.executable, "-c", code]) == b"ann ['tea', 'figs']\nholder number 1\n"


def test_an_update_keeps_json_valid_and_a_json_string_a_string(db, name):
    for before, changed, after in [
        (b'"12"', "123", "123"),
        (b"null", "done", "done"),
        (b"null", "NaN", "NaN"),
        # A function can also return the text of the JSON.
        (b'"12"', '"123"', "123"),
        (b"[1]", "[2]", [2]),
    ]:
        db.put("counters", name, Value(before, "application/json"))
        assert db.update("counters", name, lambda _, changed=changed: changed).value.json() == after
        assert db.get("counters", name).value.json() == after
