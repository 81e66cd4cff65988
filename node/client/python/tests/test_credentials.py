"""A running client follows the files with its token and its CA."""

import contextlib
import os
import subprocess
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest
from cluster import ADMIN_TOKEN, Answer, Cluster, eventually
from relay import Forward, answer, relay

from rondo import Client, RondoError, _credentials
from rondo._credentials import Credentials
from rondo._nodes import Nodes
from rondo._watch import Watch

Connect = Callable[..., Client]


def token_command(*arguments: str) -> str:
    return subprocess.check_output([os.environ["RONDO_TEST_BINARY"], "token", *arguments], text=True).strip()


def statuses(cluster: Cluster, token: str) -> set[int]:
    return {cluster.send("GET", "/v1/buckets/locks", node=node, token=token).status for node in cluster.zones}


@pytest.mark.usefixtures("environment")
def test_a_watch_and_a_lock_outlive_their_token(cluster: Cluster, connect: Connect, name: str, tmp_path: Path) -> None:
    old, file = token_command("create", f"old-{name}"), tmp_path / "token"
    eventually("the token", lambda: statuses(cluster, old) == {200})
    file.write_text(old)
    db = connect(token=None, token_file=str(file))
    with db.lock(name, ttl=30), contextlib.closing(db.watch(name)) as events:
        assert next(events).kind == "watching"
        file.write_text(token_command("create", f"new-{name}"))
        token_command("revoke", f"old-{name}")
        eventually("the revocation", lambda: statuses(cluster, old) == {401})
        expires = db.get("locks", name).value.expires
        eventually("a renewal", lambda: db.get("locks", name).value.expires > expires)
        db.put(name, "k", "v")
        assert "k" in (event.key for event in events)


@pytest.mark.parametrize("call", [lambda db: db.put("b", "..", "v"), lambda db: next(db.watch("b"))])
def test_a_401_is_retried_only_while_the_token_is_new(
    cluster: Cluster, connect: Connect, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, call: Callable
) -> None:
    def refuse(number: int, _: Forward) -> Answer:
        numbers.append(number)
        if number == 0:
            file.write_text("replaced in flight")
        if number == 2:
            monkeypatch.setattr(_credentials, "SETTLING_SECONDS", 0)
        return answer(status=401)

    monkeypatch.setattr(_credentials, "SETTLING_SECONDS", 3600)
    numbers, file = [], tmp_path / "token"
    file.write_text("old")
    with relay(cluster, refuse) as url, pytest.raises(RondoError, match="401") as raised:
        call(connect(url, token=None, token_file=str(file)))
    assert numbers == [0, 1, 2] and raised.value.problem["status"] == 401 and not raised.value.maybe_applied


def test_a_watch_that_has_begun_waits_for_a_late_token(
    cluster: Cluster, connect: Connect, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def decide(number: int, forward: Forward) -> Answer:
        if number == 0 or forward.headers["Authorization"] == "Bearer new":
            file.write_text("old")
            return answer("event: put", 'data: {"key":"k"}', "", "")
        if number == 3:
            file.write_text("new")
        return answer(status=401)

    monkeypatch.setattr(_credentials, "SETTLING_SECONDS", 3600)
    file = tmp_path / "token"
    file.write_text("old")
    with relay(cluster, decide) as url:
        events = connect(url, token=None, token_file=str(file)).watch("b")
        assert [next(events).kind for _ in range(3)] == ["watching", "put", "put"]
        monkeypatch.setattr(_credentials, "SETTLING_SECONDS", 0)
        with pytest.raises(RondoError, match="401"):
            next(events)


def test_a_watch_that_has_begun_waits_for_a_late_ca(cluster: Cluster) -> None:
    nodes = Nodes(cluster.url(), {"ca_file": f"{cluster.folder}/certs/ca.pem"})
    begun, new = (Watch(nodes, "b", "", {}) for _ in range(2))
    refusal = httpx.ConnectError("CERTIFICATE_VERIFY_FAILED")
    list(begun.read(b": watching\n\n"))
    begun.attempts.fail(refusal)
    with pytest.raises(RondoError, match="CERTIFICATE"):
        new.attempts.fail(refusal)


def test_a_replaced_ca_file_decides_whom_the_client_trusts(
    cluster: Cluster, connect: Connect, name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_credentials, "SETTLING_SECONDS", 0)
    subprocess.run([cluster.binary, "cert", "other"], cwd=tmp_path, check=True, capture_output=True)
    file = tmp_path / "certs/ca.pem"
    foreign, own = file.read_text(), Path(cluster.folder, "certs/ca.pem").read_text()
    db = connect(ca_file=str(file))
    for content in (foreign + own, own):
        with pytest.raises(RondoError, match="CERTIFICATE"):
            db.get(name, "k")
        file.write_text(content)
        assert not db.get(name, "k")
        file.write_text(foreign)


def test_a_file_that_is_being_replaced_keeps_its_last_content(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    token, ca = tmp_path / "token", tmp_path / "ca.pem"
    token.write_text(f"{ADMIN_TOKEN}\n")
    ca.write_text(Path(cluster.folder, "certs/ca.pem").read_text())
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RONDO_TOKEN_FILE", "token")
    credentials = Credentials(None, None, "ca.pem")
    monkeypatch.chdir("/")
    before = credentials.authorization(), credentials.tls()
    for damage in (lambda file: file.write_bytes(b""), lambda file: file.write_bytes(b"\xff"), Path.unlink):
        damage(token)
        damage(ca)
        assert (credentials.authorization(), credentials.tls()) == before
    token.write_text("next")
    assert credentials.authorization() == "Bearer next"
