"""Requests go to the first owner of their key, and to the endpoints whenever that is in doubt."""

import asyncio
import contextlib
import json
import os
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from urllib.parse import quote

import pytest
from cluster import Cluster, eventually
from relay import silent

from rondo import AsyncClient, Batch, Client, RondoError, Unavailable, _background, _connections, _routing
from rondo._credentials import Credentials
from rondo._http import Address
from rondo._routing import is_among, partition_of


def placement(cluster: Cluster, bucket: str, key: str) -> dict:
    return cluster.get(f"/v1/ring?bucket={bucket}&key={quote(key, safe='')}")


def key_of(cluster: Cluster, bucket: str, prefix: str, node: str) -> str:
    keys = (f"{prefix}-{number}" for number in count())
    return next(key for key in keys if placement(cluster, bucket, key)["owners"][0]["name"] == node)


def first_owner(db: Client, bucket: str, key: str) -> str | None:
    """Counts as enough calls to begin routing."""
    db._nodes.router.calls += _routing.CALLS_BEFORE_ROUTING
    return next((member.url for member in db._nodes.owners((bucket, key))), None)


@pytest.fixture(autouse=True)
def eager(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_routing, "CALLS_BEFORE_ROUTING", 0)
    # On a busy machine, a member that is merely slow would be passed over.
    monkeypatch.setattr(_connections, "CHECK_SECONDS", 60)
    monkeypatch.setattr(_routing, "TABLE_SILENCE_SECONDS", 60)
    monkeypatch.setattr(_background, "THREAD_WAIT_SECONDS", 60)


@dataclass
class Fake:
    """A server that answers like a member of the `cluster`, and notes the path and the token of each request."""

    authority: str = ""
    cluster: str | None = "c1"
    ring: object = None
    status: int = 200
    requests: list[tuple[str, str | None]] = field(default_factory=list)


@contextlib.contextmanager
def serving(fake: Fake) -> Iterator[Fake]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"

        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            fake.requests.append((self.path, self.headers["Authorization"]))
            status, body = fake.status, {"name": fake.authority, "end": True, "deleted": 0, "count": 0, "next": None}
            if self.path == "/v1/partitions":
                status, body = (403, {}) if fake.ring is None else (200, fake.ring)
            elif self.path == "/readyz":
                status = 200
            text = json.dumps({**body, "status": 200, "items": []} if isinstance(body, dict) else body)
            head = f"HTTP/1.1 {status} \r\nRondo-Context: c\r\nContent-Type: a/b\r\nContent-Length: {len(text)}\r\n"
            head += f"Rondo-Cluster: {fake.cluster}\r\n" if fake.cluster else ""
            # Each request needs a new connection.
            head += "" if self.path == "/readyz" else "Connection: close\r\n"
            self.wfile.write(f"{head}\r\n{text}".encode())

        do_DELETE = do_PATCH = do_POST = do_PUT = do_GET

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.005], daemon=True).start()
        fake.authority = f"127.0.0.1:{server.server_port}"
        yield fake
        server.shutdown()


@pytest.fixture
def fakes() -> Iterator[tuple[Fake, Fake, Fake]]:
    """An endpoint, and the first and the second owner of all keys."""
    with serving(Fake()) as endpoint, serving(Fake()) as first, serving(Fake()) as second:
        endpoint.ring = {"cluster_id": "c1", "addresses": [second.authority, first.authority], "owners": [[1, 0]]}
        yield endpoint, first, second


def background() -> list[threading.Thread]:
    return [thread for thread in threading.enumerate() if thread.name == _background.THREAD_NAME and thread.is_alive()]


def await_background() -> None:
    for thread in background():
        thread.join()


def server_of(db: Client) -> str:
    """Who answers a read. The work that the read has started in the background is done afterwards."""
    entry = db.get("b", "k")
    await_background()
    return entry.value.json()["name"]


def route(db: Client, fake: Fake) -> Client:
    eventually("routing", lambda: server_of(db) == fake.authority)
    return db


def test_the_first_owner_is_that_of_the_nodes(cluster: Cluster, db: Client) -> None:
    for bucket in ("b", "b~grouped"):
        for key in ("k", "room/", "room/1", "room/2/3", "/x", "..", "é\0", "x" * 1024):
            placed = placement(cluster, bucket, key)
            for bits in (0, 6, 14):
                assert partition_of(bucket, key, 1 << bits) == int(placed["token"], 16) >> (64 - bits)
            url = cluster.url(placed["owners"][0]["name"])
            eventually("routing", lambda name=(bucket, key), url=url: first_owner(db, *name) == url)
            assert not db.get(bucket, key)


def test_calls_on_one_key_or_group_go_to_its_owner(connect: type[Client], fakes: tuple[Fake, ...]) -> None:
    endpoint, first, _ = fakes
    db = route(connect(endpoint.authority, token="t", routing=True), first)
    endpoint.requests.clear()
    db.put("b", "k", "v")
    db.put("b", "..", "v")
    db.delete("b", "k")
    db.patch("b", "k", {})
    db.renew("b", "k", 1)
    db.batch(Batch().get("b", "k"))
    db.transaction(Batch().put("b", "k", "v"))
    db.count("b~grouped", "room/")
    db.delete_many("b~grouped", "room/")
    assert not [*db.keys("b~grouped", index="i", group="room"), *db.items("b~grouped", "room/")]
    assert {path for path, _ in endpoint.requests} <= {"/v1/partitions"}
    assert all(token == (None if path == "/readyz" else "Bearer t") for path, token in first.requests)
    first.requests.clear()
    db.count("b~grouped", "room")
    db.count("b", "room/")
    db.request("GET", "/v1/kv/b/k")
    assert not first.requests


@pytest.mark.parametrize("change", [{"local_owners": [[0]]}, {"owners": [[2, 0]]}], ids=["region", "down"])
def test_only_owners_in_the_region_that_are_up_count(
    connect: type[Client], fakes: tuple[Fake, ...], change: dict
) -> None:
    endpoint, first, second = fakes
    endpoint.ring |= {"addresses": [second.authority, first.authority, None], **change}
    route(connect(endpoint.authority, routing=True), second)
    assert not first.requests


def test_the_table_is_read_again_at_any_endpoint(
    connect: type[Client], fakes: tuple[Fake, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_routing, "TABLE_AGE_SECONDS_MAX", 0)
    endpoint, first, second = fakes
    db = route(connect([endpoint.authority, second.authority], routing=True), first)
    ring, endpoint.ring = endpoint.ring, None
    assert {server_of(db) for _ in range(3)} == {first.authority}
    second.ring = ring | {"owners": [[0, 1]]}
    route(db, second)


def test_the_table_of_a_node_that_is_cut_off_is_ignored(connect: type[Client], fakes: tuple[Fake, ...]) -> None:
    endpoint, first, second = fakes
    db = route(connect(endpoint.authority, routing=True), first)
    endpoint.ring |= {"addresses": [second.authority, None, None]}
    db._nodes.router.refresh(db._nodes.current)
    assert server_of(db) == first.authority


@pytest.mark.parametrize("ring", [None, [], {"owners": [[0]]}, {"cluster_id": "c1", "addresses": [""], "owners": 7}])
def test_without_a_table_the_endpoint_serves(connect: type[Client], ring: object) -> None:
    with serving(Fake(ring=ring)) as endpoint:
        db = connect(endpoint.authority)
        assert {server_of(db) for _ in range(3)} == {endpoint.authority}
    assert [path for path, _ in endpoint.requests].count("/v1/partitions") == 1


def test_by_default_no_request_goes_around_a_proxy(connect: type[Client], fakes: tuple[Fake, ...]) -> None:
    proxy, first, second = fakes
    for endpoints in ([proxy.authority], [proxy.authority, second.authority]):
        db = connect(endpoints)
        assert {server_of(db) for _ in range(3)} == {proxy.authority}
    proxy.status = 503
    db = connect(proxy.authority, hedging=True, timeout=0.5)
    db._nodes.router.refresh(db._nodes.current)
    with pytest.raises(Unavailable):
        db.get("b", "k")
    assert not first.requests + second.requests


def test_routing_goes_on_while_an_endpoint_is_down(connect: type[Client], fakes: tuple[Fake, ...]) -> None:
    endpoint, first, second = fakes
    addresses = [second.authority, first.authority, endpoint.authority]
    endpoint.ring["addresses"] = addresses
    db = route(connect([endpoint.authority, second.authority]), first)
    addresses[0] = None
    db._nodes.router.refresh(db._nodes.current)
    assert server_of(db) == first.authority


def test_an_endpoint_is_a_member_by_scheme_port_and_address(monkeypatch: pytest.MonkeyPatch) -> None:
    names = {"n1": {"10.0.0.1"}, "all": {"10.0.0.1", "10.0.0.2"}, "balancer": {"10.0.0.9"}, "n3": set(), "gone": set()}
    monkeypatch.setattr(_routing, "ip_addresses", lambda host: names.get(host, {host}))
    members = [Address(text) for text in ("n1:7700", "10.0.0.2:7710", "n3:7700")]
    for text in ("N1:7700", "10.0.0.1:7700", "all:7700", "all:7710", "n3:7700"):
        assert is_among(Address(text), members), text
    for text in ("https://n1:7700", "n1", "n1:7710", "n1:7700/db", "balancer:7700", "gone:7700"):
        assert not is_among(Address(text), members), text


def test_a_member_can_be_named_otherwise(cluster: Cluster) -> None:
    assert is_among(Address(cluster.url().replace("127.0.0.1", "localhost")), [Address(cluster.url())])


def test_routing_can_be_off_and_does_not_go_around_a_login(connect: type[Client], fakes: tuple[Fake, ...]) -> None:
    endpoint = fakes[0]
    with_login = connect(f"http://ann:secret@{endpoint.authority}", routing=True)
    for db in (connect(endpoint.authority, routing=False), with_login):
        assert {server_of(db) for _ in range(3)} == {endpoint.authority}
    assert {path for path, _ in endpoint.requests} == {"/v1/kv/b/k"}


def test_with_an_endpoint_that_has_tls_no_member_is_asked_without(
    cluster: Cluster, connect: type[Client], fakes: tuple[Fake, ...]
) -> None:
    endpoint, first, second = fakes
    db = connect([endpoint.authority, cluster.url()], routing=True)
    assert {server_of(db) for _ in range(3)} == {endpoint.authority} and not first.requests + second.requests


@pytest.mark.parametrize("other", ["c2", None])
def test_an_address_that_has_left_the_cluster_gets_no_token(
    connect: type[Client], fakes: tuple[Fake, ...], other: str | None
) -> None:
    endpoint, first, second = fakes
    db = route(connect(endpoint.authority, routing=True), first)
    first.cluster, first.requests = other, []
    assert [server_of(db), server_of(db)] == [endpoint.authority, second.authority]
    assert set(first.requests) == {("/readyz", None)}


@pytest.mark.parametrize(("status", "is_in_doubt"), [(401, False), (503, True)])
def test_after_the_failure_of_an_owner_an_endpoint_decides(
    connect: type[Client], fakes: tuple[Fake, ...], status: int, is_in_doubt: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_routing, "PAUSE_SECONDS_MIN", 0)
    endpoint, first, _ = fakes
    db = route(connect(endpoint.authority, routing=True), first)
    first.status, endpoint.status = status, 400
    with pytest.raises(RondoError, match="400") as raised:
        db.put("b", "k", "v")
    assert raised.value.maybe_applied == is_in_doubt
    first.status = endpoint.status = 200
    route(db, first)


def test_an_owner_that_the_caller_gave_up_on_is_passed_over(
    fakes: tuple[Fake, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def give_up() -> None:
        call = asyncio.create_task(db.get("b", "k"))
        await asyncio.sleep(0)
        call.cancel()
        await asyncio.wait([call])

    monkeypatch.setattr(_routing, "PAUSE_SECONDS_MIN", 3600)
    endpoint, first, second = fakes
    db = AsyncClient(endpoint.authority, routing=True)
    eventually("routing", lambda: len(db._nodes.owners(("b", "k"))) == 2)
    assert first_owner(db, "b", "k") == f"http://{first.authority}"
    asyncio.run(give_up())
    assert first_owner(db, "b", "k") == f"http://{second.authority}"


@pytest.mark.parametrize("scheme", ["http", "https"])
def test_a_fork_does_not_wait_for_a_member_that_never_answers(scheme: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_connections, "CHECK_SECONDS", 3600)
    with silent() as (host, port):
        member = _routing.Member(f"{scheme}://{host}:{port}", "c1", Credentials("", None, None))
        assert not member.is_usable() and background()
        if not (child := os.fork()):
            os._exit(0)
        os.waitpid(child, 0)
        assert not background()
