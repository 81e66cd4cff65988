"""Lists of keys with previews, and the form that finds keys by field."""

import gzip
import json

from browser import Tab
from cluster import Cluster, eventually
from playwright.sync_api import expect

MARKUP = "<img src=x onerror=alert(1)>"


def previews(tab: Tab, cluster: Cluster) -> None:
    cluster.put("mixed/exact", '{"n": 12345678901234567890,\n "s": "a  b"}', "application/json", Rondo_Ttl="5h")
    cluster.put("mixed/large", "x" * 40_000, "text/csv", Rondo_Ttl="3d")
    cluster.put("mixed/markup", MARKUP, "text/html")
    cluster.put("mixed/packed", gzip.compress(b"text"), "text/plain", Content_Encoding="gzip")
    context = cluster.put("mixed/twins", "one")
    for value in ["two", "three"]:
        cluster.put("mixed/twins", value, Rondo_Context=context)
    tab.visit("data?bucket=mixed")
    values = ['{ "n": 12345678901234567890, "s": "a b" }', "text/csv", MARKUP, "text/plain", "–"]
    expect(tab.page.locator("td:nth-child(2)")).to_have_text(values)
    expect(tab.page.locator("td:last-child")).to_have_text(["in 5 h", "in 3 d", "never", "never", "–"])
    expect(tab.page.get_by_role("heading", name="Find by field")).to_have_count(0)
    cluster.send("DELETE", "/v1/kv/mixed?prefix=")


def columns(tab: Tab, cluster: Cluster) -> None:
    ada = '{"n\\u0061me":"Ada","id":12345678901234567890,"lines":[{"sku":"a"},{"sku":"b"}]}'
    cluster.put("people/ada", ada, "application/json")
    cluster.put("people/bob", json.dumps({"name": MARKUP, "id": "7"}) + "\n", "application/json")
    cluster.put("people/note", "no JSON")
    cluster.put("people/old/eve", {"name": "Eve"})
    column = lambda number: tab.page.locator(f"td:nth-child({number})")
    tab.visit("data?bucket=people")
    tab.field("Show fields as columns").fill("name, id, /lines/sku, name,")
    tab.click("Set columns")
    expect(tab.page.locator("th")).to_contain_text(["Key", "/name", "/id", "/lines/sku", "Size"])
    expect(column(2)).to_have_text(["folder", "Ada", MARKUP, "no JSON"])
    expect(column(3)).to_have_text(["–", "12345678901234567890", '"7"', "–"])
    expect(column(4)).to_have_text(["–", '"a", "b"', "–", "–"])
    tab.check_access("columns")
    tab.page.get_by_role("link", name="old/").click()
    expect(column(2)).to_have_text(["Eve"])
    tab.field("Show fields as columns").fill("")
    tab.click("Set columns")
    expect(column(2)).to_have_text(['{ "name": "Eve" }'])
    cluster.send("DELETE", "/v1/kv/people?prefix=")


def queries(tab: Tab, cluster: Cluster) -> None:
    indexes = {"status": ["/status", "/total"], "title": [f"/{MARKUP}"]}
    assert cluster.send("PUT", "/v1/buckets/orders", json.dumps({"indexes": indexes}).encode()).status == 200
    for number in range(30):
        order = {"status": "open" if number < 27 else "sent", "total": 100 - 3 * number, "customer": "Ada"}
        cluster.put(f"orders/{number:02}", order, **({"Rondo_Ttl": "7d"} if number % 2 else {}))
    cluster.put("orders/long", {"status": "x" * 600, "total": 1})
    cluster.put("orders/number", {MARKUP: 42})
    cluster.put("orders/text", {MARKUP: "42"})
    for index in indexes:
        path = f"/v1/kv/orders?index={index}&r=all"
        eventually("the index", lambda path=path: cluster.send("GET", path).status == 200)

    keys = tab.page.get_by_role("group", name="Keys").get_by_role("link")
    tab.visit("data?bucket=orders")
    tab.field("/total is").fill("1")
    expect(tab.field("/status is")).to_have_attribute("required", "")
    tab.field("/total is").fill("")
    tab.field("/status is").fill("open")
    tab.click("Find")
    expect(keys).to_have_text([f"{number:02}" for number in range(26, 1, -1)])
    tab.click("Next page")
    expect(keys).to_have_text(["01", "00"])
    tab.field("At least").fill("88")
    tab.field("Less than").fill("100")
    tab.field("Descending order").check()
    tab.click("Find")
    expect(keys).to_have_text(["01", "02", "03", "04"])
    expect(tab.page.locator("td:last-child")).to_have_text(["in 7 d", "never"] * 2)
    tab.check_access("a query")
    tab.page.get_by_role("link", name="1 key").click()
    expect(keys).to_have_text(["long"])

    tab.choose("Index", "title")
    tab.field(f"/{MARKUP} is").fill("42")
    tab.click("Find")
    expect(keys).to_have_text(["number", "text"])
    tab.page.get_by_label("Values are JSON").check()
    tab.click("Find")
    expect(keys).to_have_text(["number"])
    tab.field(f"/{MARKUP} is").fill(MARKUP)
    with tab.refused(400):
        tab.click("Find")
        expect(tab.page.locator("main p.bad")).to_contain_text("JSON")
    expect(tab.field(f"/{MARKUP} is")).to_have_value(MARKUP)
    expect(tab.page.locator("main img")).to_have_count(0)
    cluster.send("DELETE", "/v1/kv/orders?prefix=")
    cluster.send("DELETE", "/v1/buckets/orders")
