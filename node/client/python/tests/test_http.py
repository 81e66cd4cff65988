"""What proxies and broken servers can do on a connection."""

import asyncio
import contextlib
import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from queue import Queue

import httpx
import pytest

from rondo import AsyncClient, Client, RondoError, _pools

OK = b"HTTP/1.1 200 OK\r\n"
BODY = OK + b"Content-Length: 4\r\n\r\nbody"


@contextlib.contextmanager
def answering(*responses: bytes) -> Iterator[tuple[str, Queue[bytes]]]:
    """Closes each connection after one response, and before it reads a body. Gives the address, and then the heads."""

    def serve() -> None:
        for response in responses:
            with listener.accept()[0] as connection, connection.makefile("rb") as file:
                head = b"".join(iter(file.readline, b"\r\n"))
                connection.sendall(response)
            heads.put(head)

    heads: Queue[bytes] = Queue()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", heads


def test_an_endpoint_can_have_a_name_a_path_and_a_login(connect: type[Client]) -> None:
    with answering(OK + b"A: 1\r\na: \xff \r\n\r\n") as (address, heads):
        address = address.replace("127.0.0.1", "localhost")
        reply = connect(f"http://ann:a%40b@{address}/db/").request("POST", "/é b?c=d e#f")
    first, *fields = heads.get().decode().splitlines()
    assert first == "POST /db/%C3%A9%20b?c=d%20e HTTP/1.1"
    assert {f"Host: {address}", "Authorization: Basic YW5uOmFAYg==", "Content-Length: 0"} <= set(fields)
    assert isinstance(reply.headers, httpx.Headers) and reply.headers.get_list("A") == ["1", "ÿ"]


@pytest.mark.parametrize("headers", [{"A": "secret\r\nB: c"}, {"A: b": "c"}, {"A": " secret"}, {"Content-Length": "9"}])
def test_a_header_that_would_arrive_as_something_else_is_refused(db: Client, name: str, headers: dict) -> None:
    with pytest.raises(RondoError, match="header") as raised:
        db.put(name, "k", "v", headers=headers)
    assert "secret" not in str(raised.value) and not raised.value.maybe_applied and not db.get(name, "k")


def test_a_connection_that_the_server_has_closed_puts_no_write_in_doubt(connect: type[Client]) -> None:
    with answering(BODY, BODY) as (address, heads):
        db = connect(address)
        for _ in range(2):
            assert db.request("POST", "/").body == b"body" and heads.get()


def test_a_refusal_before_the_end_of_the_upload_is_read() -> None:
    """asyncio drops what it has not read when a write fails, so this holds only for threads."""
    refusing = answering(b"HTTP/1.1 413 \r\nContent-Length: 0\r\n\r\n")
    with refusing as (address, _), pytest.raises(RondoError, match="413") as raised:
        Client(address).put("b", "k", bytes(16 << 20))
    assert not raised.value.maybe_applied


@pytest.mark.usefixtures("environment")
def test_idle_connections_are_limited(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def idle() -> int:
        async with AsyncClient() as db:
            await asyncio.gather(*(db.get(name, "k") for _ in range(5)))
            return len(db._pools.of(_pools.Use.CALLS).idle)

    monkeypatch.setattr(_pools, "IDLE_MAX", 2)
    assert asyncio.run(idle()) == 2


def test_closing_ends_a_call_that_waits(connect: type[Client]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor() as threads:
        db = connect(f"127.0.0.1:{silent.getsockname()[1]}", timeout=3600, attempt_timeout=3600)
        call = threads.submit(db.get, "b", "k")
        with silent.accept()[0] as connection:
            assert connection.recv(1)
            db.close()
            with pytest.raises(RuntimeError, match="client is closed"):
                call.result()


@pytest.mark.parametrize(
    ("path", "is_guarded"),
    [("/v1/buckets/", False), ("/v1/kv/b/?prefix=a//", False), ("/v1/kv/b/k/", True), ("/v1/local/b/a//k", True)],
)
def test_only_the_path_of_a_key_is_guarded(path: str, is_guarded: bool) -> None:
    with answering(BODY) as (address, heads), Client(address, hedging=False) as db:
        db.request("GET", path)
    assert (b"X-Rondo-Path" in heads.get()) == is_guarded


def test_no_library_repeats_a_write_or_adds_a_header(connect: type[Client]) -> None:
    with answering(b"", BODY) as (address, heads), pytest.raises(RondoError) as raised:
        connect(address, token="").request("PUT", "/")
    assert raised.value.maybe_applied

    names = {field.partition(b":")[0] for field in heads.get().splitlines()[1:]}
    assert names == {b"Host", b"Content-Length", b"Idempotency-Key"}
