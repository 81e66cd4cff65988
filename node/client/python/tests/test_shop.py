"""The shop as `make shop` starts it: on `rondo dev`, under a web server that forks after it has loaded the shop."""

import contextlib
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest
from cluster import eventually, own_ports

import rondo

SHOP = Path(__file__).parents[1] / "shop"
CUSTOMERS, TEAPOTS, FIGS = 8, 5, 50


@dataclass
class Shop:
    url: str
    copies: Path
    first_node: int
    db: rondo.Client


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    base, log = own_ports(), tmp_path / "log"
    (tmp_path / "rondo").symlink_to(os.environ["RONDO_TEST_BINARY"])
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RONDO_")}
    environment["PATH"] = f"{tmp_path}:{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment |= {"BASE_PORT": str(base), "SHOP_PORT": "0"}
    with log.open("w") as file:
        process = subprocess.Popen(SHOP / "start.sh", env=environment, stdout=file, stderr=file)

    def shown(pattern: str) -> str:
        eventually(pattern, lambda: process.poll() is not None or re.search(pattern, log.read_text()), 120)
        assert process.poll() is None
        return re.findall(pattern, log.read_text())[0]

    try:
        url, copies = shown(r"Listening at: (\S+)"), Path(shown(r"writes to (\S+)"))
        with rondo.Client(f"127.0.0.1:{base + 10}", token="") as db:
            yield Shop(url, copies, int(shown(r"\nn1 +(\d+)")), db)
    finally:
        process.terminate()
        process.wait()
        print(log.read_text())
    # The script has taken its nodes with it.
    socket.create_server(("127.0.0.1", base + 10)).close()


def test_the_shop_sells_each_item_once_while_a_node_is_killed(shop: Shop) -> None:
    def browser() -> httpx.Client:
        # The web server closes an idle connection after 2 s. Unlike a browser, httpx does not repeat a request that meets that.
        limits = httpx.Limits(max_keepalive_connections=0)
        return httpx.Client(base_url=shop.url, timeout=60, trust_env=False, limits=limits)

    def buy(number: int) -> list[int]:
        """Fills a cart and checks out with a double click. The node that all workers use dies in the middle."""
        with browser() as one, ThreadPoolExecutor() as clicks:
            assert one.post("/sign-in", data={"name": f"customer{number}"}).status_code == 303
            added = clicks.map(one.post, ["/cart/figs", "/cart/figs", "/cart/teapot"])
            assert [answer.status_code for answer in added] == [303] * 3
            assert re.findall(r"(\d+) in your cart", one.get("/").text) == ["0", "2", "1"]
            answers = clicks.map(one.post, ["/checkout"] * 2)
            if number == 1:
                os.kill(shop.first_node, signal.SIGKILL)
            return [answer.status_code for answer in answers]

    with ThreadPoolExecutor(4) as customers:
        statuses = Counter(status for both in customers.map(buy, range(CUSTOMERS)) for status in both)
    assert statuses == {303: TEAPOTS, 409: 2 * CUSTOMERS - TEAPOTS}

    def stored(bucket: str) -> dict[str, object]:
        return {item.key: item.value.json() for item in shop.db.items(bucket)}

    assert stored("stock") == {"tea": 100, "figs": FIGS - 2 * TEAPOTS, "teapot": 0}
    assert list(stored("carts").values()) == [{"figs": 2, "teapot": 1}] * (CUSTOMERS - TEAPOTS)
    with browser() as staff:
        assert staff.post("/checkout").status_code == 401
        first, *_ = re.findall(r'action="(/ship/.*?)"', staff.get("/orders/open").text)
        assert [staff.post(path).status_code for path in (first, first, "/ship/nothing")] == [303, 409, 409]
        pages = [staff.get(f"/orders/{status}").text for status in ("open", "shipped")]
        assert [page.count("<td>customer") for page in pages] == [TEAPOTS - 1, 1]

    def is_copied() -> bool:
        # The follower may be writing or removing a file.
        with contextlib.suppress(ValueError, FileNotFoundError):
            return stored("orders") == {file.stem: json.loads(file.read_text()) for file in shop.copies.glob("*.json")}
        return False

    eventually("the follower", is_copied)


def test_the_shop_is_small() -> None:
    files = [file for file in SHOP.rglob("*") if file.is_file() and file.suffix != ".pyc"]
    assert sum(len(file.read_text().splitlines()) for file in files) < 300
