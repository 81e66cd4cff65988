"""A single write is a plain request where it can be, and always does what the line of a batch does."""

import posixpath
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any
from urllib.parse import quote, unquote

import pytest
from cluster import Answer, Cluster
from relay import Forward, relay

from rondo import Batch, BatchFailed, Client, RondoError, Value, Version

ODD_KEYS = [".", "..", "a/../b", "/a", "a//b", "a/", "a\\b", "a\0b", "a\nb"]
ODD_METADATA = [{"a": " b"}, {"a": "b\t"}, {"a": ""}, {"a": "\udcff"}, {"A": "b"}, {"a_b": "c"}, {"a": "b" * 4000}]


def outcome(write: Callable[[], object]) -> object:
    try:
        write()
    except RondoError as error:
        cause = error.results[0] if isinstance(error, BatchFailed) else error
        facts = {name: cause.problem.get(name) for name in ("type", "status", "parameter", "outcome")}
        return type(cause), cause.maybe_applied, facts, bool(cause.problem["etag"]), bool(cause.problem["context"])
    return None


def test_only_what_is_harmless_is_plain(cluster: Cluster, connect: type[Client], name: str) -> None:
    def note(_: int, forward: Forward) -> Answer:
        methods.append(forward.method)
        return forward()

    methods: list[str] = []
    with relay(cluster, note) as url:
        db = connect(url)
        seen = db.put(name, "a/é b?#%.", Value(b"", "a/b; c=d", "br", {"by-2": "me, too"}), w="all", ttl=60)
        db.delete(name, "a/é b?#%.", after=seen, if_unchanged=seen)
        db.patch("counters", name, {"a": 1}, ttl="1h", keep_ttl=True)
        db.json_patch("counters", name, [], if_exists=True)
        assert methods == ["PUT", "DELETE", "PATCH", "PATCH"]
        for key in ODD_KEYS:
            db.put(name, key, "")
        for meta in ODD_METADATA:
            db.put(name, "k", Value(b"", meta=meta))
        assert methods[4:] == ["POST"] * len(ODD_KEYS + ODD_METADATA)


def test_a_proxy_that_normalises_paths_changes_no_other_key(
    cluster: Cluster, connect: type[Client], db: Client, name: str
) -> None:
    def normalise(_: int, forward: Forward) -> Answer:
        path, mark, query = forward.path.partition("?")
        path = posixpath.normpath(unquote(unquote(path)).replace("\\", "/").partition(";")[0])
        return cluster.send(forward.method, quote(path) + mark + query, forward.body or None, **forward.headers)

    calls = [
        lambda key: proxied.get(name, key),
        lambda key: proxied.head(name, key),
        lambda key: proxied.add(name, key),
        lambda key: proxied.renew(name, key, 1),
        lambda key: proxied.put(name, key, 2, quorum="strict"),
        lambda key: proxied.delete(name, key, idempotency_key="job"),
    ]
    db.request("PUT", f"/v1/buckets/{name}", {"mode": "linearizable"})
    written = db.put(name, "a/b", 1)
    with relay(cluster, normalise) as url:
        proxied = connect(url)
        for call in calls:
            for key in ("a//b", "/a/b", "a/b/", "a/./b", "x/../a/b", "a%2Fb", "a\\b", "a/b;c", ".", ".."):
                with pytest.raises(RondoError, match="400"):
                    call(key)
        for call in (proxied.get, proxied.delete, proxied.delete_many):
            with pytest.raises(RondoError, match="400"):
                call(f"{name}/a", "b")
        assert proxied.get(name, "a/b").etag == written.etag


def test_a_put_stores_what_its_line_stores(db: Client, name: str) -> None:
    values = [Value(b"\0\r\n", kind) for kind in ("", " a/b ", "a/\udcff", "application/x-www-form-urlencoded", "a/b")]
    values += [Value(b"", content_encoding=text) for text in ("", "gzip", " br")]
    values += [Value(b"x", meta=meta) for meta in [*ODD_METADATA, {"a": 'b: "c", d', "e-1": "f"}]]
    values += [Value(b"x", expires=datetime.now(UTC) + timedelta(days=1)), Value(bytes(range(256)) * 4096)]
    written = dict(zip([*ODD_KEYS, "é %2F+?#;", "x" * 1024, *"abcdefg"], values, strict=True))
    written |= {f"k{number}": value for number, value in enumerate(values)}
    batch = Batch()
    for key, value in written.items():
        db.put(name, key, value)
        batch.put(f"{name}-lines", key, value)
    db.batch(batch)
    assert list(db.keys(name)) == sorted(written) and list(db.items(name)) == list(db.items(f"{name}-lines"))


def test_a_write_is_refused_as_its_line_is(db: Client, name: str) -> None:
    db.put(name, "k", "v")
    db.put("counters", name, "no JSON")
    nothing = Version(None, None)
    writes: list[tuple[str, tuple[object, ...], dict[str, Any]]] = [
        *(("put", (bucket, "k", "v"), {}) for bucket in ("", "..", "a/b", "é")),
        *(("put", (name, key, "v"), {}) for key in ("", "é" * 513, "x" * 20_000, None)),
        *(("put", (name, "k", Value(b"", meta=meta)), {}) for meta in ({"": "a"}, {"a": "\n"}, {"a": "b" * 5000})),
        *(("put", (name, "k", "v"), {"w": w}) for w in (9, 0, "most", False)),
        *(("put", (name, "k", "v"), {"ttl": ttl}) for ttl in (0, -1, "soon")),
        *(("put", (name, "k", "v"), {"after": Version(None, text)}) for text in ("forged", "a\nb")),
        *(("put", (name, "k", "v"), {"if_unchanged": Version(etag, None)}) for etag in ("other", 'a"b', None)),
        ("put", (name, "k", "v"), {"if_absent": True, "if_exists": True}),
        ("put", (name, "k", bytes(5 << 20)), {}),
        ("put", ("counters", name, "v"), {"w": "all"}),
        ("put", ("documents", name, "no JSON"), {}),
        ("delete", (name, "k"), {"if_unchanged": nothing}),
        ("delete", (name, "k"), {"if_unchanged": nothing, "if_exists": True}),
        ("patch", (name, "k", {"a": 1}), {}),
        ("patch", ("counters", name, {"a": 1}), {}),
        ("json_patch", ("documents", name, []), {}),
    ]

    def outcomes(call: str, arguments: tuple[object, ...], options: dict[str, Any]) -> tuple[object, object]:
        batch = getattr(Batch(), call)(*arguments, **options)
        return outcome(lambda: getattr(db, call)(*arguments, **options)), outcome(lambda: db.batch(batch))

    for number, write in enumerate(writes):
        single, line = outcomes(*write)
        assert single and single == line, number


def test_a_batch_has_the_arguments_as_they_were(db: Client, name: str) -> None:
    changes = {"list": [1]}
    batch = Batch().patch("documents", name, changes)
    changes["list"].append(2)
    db.batch(batch)
    assert db.get("documents", name).value.json() == {"list": [1]}
    with pytest.raises(TypeError):
        batch.patch("documents", name, {"bytes": b""})
