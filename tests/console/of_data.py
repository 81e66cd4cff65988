"""Buckets, keys, values and siblings."""

import base64
import re
from datetime import datetime

from playwright.sync_api import expect

PNG = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mP8z8BQDwAEhQGAhKmMIQAAAABJRU5ErkJggg=="
)
EXACT = '{"n": 12345678901234567890,\r\n "f": 1.0, "a": {"b": {"deep": true}}}'
CART = {"customer": "Ada", "items": {"apples": 2, "bread": 1}, "delivery": "Friday", "coupon": None}


def fill(cluster):
    for number in range(30):
        cluster.put(f"fruit/apple-{number:02}", {"ripe": number})
    cluster.put("fruit/exact", EXACT, "application/json", Rondo_Meta_Owner="ada", Rondo_Ttl="1h")
    cluster.put("files/dot.png", PNG, "image/png")
    cluster.put("files/raw", b"\xff\x00Hi", "application/octet-stream")
    cluster.put("files/page", "<img src=x onerror=alert(1)>", "text/html")
    conflict(cluster, "fruit/plum", cluster.put("fruit/plum", "one"), "two", "three")
    cluster.put("fruit/gone", "soon")
    cluster.send("DELETE", "/v1/kv/fruit/gone")


def conflict(cluster, name, context, *values):
    for value in values:
        cluster.put(name, value, Rondo_Context=context)


def browsing(tab, cluster):
    tab.visit("data")
    cells = tab.page.get_by_role("row", name="fruit").get_by_role("cell")
    expect(cells).to_contain_text(["fruit", "32", " B", "1", "1", "N 3"])
    tab.check_access("buckets")
    tab.field("Filter by name").fill("fru")
    expect(tab.page.locator("tbody tr")).to_have_count(1)
    tab.page.get_by_role("link", name="fruit").click()
    keys = tab.page.get_by_role("group", name="Keys").get_by_role("link")
    expect(keys).to_have_count(25)
    tab.click("Next page")
    expect(keys).to_have_text([f"apple-{number}" for number in range(25, 30)] + ["exact", "plum"])
    tab.check_access("keys")
    tab.click("First page")
    expect(keys.first).to_have_text("apple-00")
    tab.field("Key prefix").fill("apple-1")
    tab.click("Show")
    expect(keys).to_have_count(10)
    keys.first.click()
    owners = [owner["name"] for owner in cluster.get("/v1/ring?bucket=fruit&key=apple-10")["owners"]]
    expect(tab.page.locator(".replica .name-tag")).to_have_text(owners)
    [clock] = cluster.send("GET", "/v1/local/fruit/apple-10", node=owners[2]).json()["clock"]
    labels = cluster.get("/v1/replicas/fruit/apple-10")["lineage"]["labels"]
    [label] = [each["label"] for each in labels if each["dot"] == clock]
    assert re.fullmatch(r"n\d@\d\d:\d\d:\d\d\.\d{6}", label), label
    expect(tab.page.locator(".replica").last).to_contain_text(f"Vector clock{label}")
    tab.page.get_by_role("link", name="Show on the ring").click()
    expect(tab.field("Key")).to_have_value("apple-10")


def types(tab, _):
    value = tab.page.locator(".value-view")
    tab.visit("data?bucket=fruit&key=exact")
    expect(value).to_contain_text('"n": 12345678901234567890')
    expect(value).not_to_contain_text("deep")
    value.get_by_text('"b"').click()
    expect(value).to_contain_text('"deep": true')
    tab.check_access("a value")
    tab.visit("data?bucket=files&key=dot.png")
    expect(value.get_by_role("img")).to_have_js_property("naturalWidth", 1)
    tab.visit("data?bucket=files&key=raw")
    expect(value).to_contain_text("0000 ff 00 48 69 ··Hi")
    tab.visit("data?bucket=files&key=page")
    expect(value).to_have_text("<img src=x onerror=alert(1)>")


def writing(tab, cluster):
    stored = lambda name: cluster.send("GET", f"/v1/kv/{name}")
    # What is not edited stays as it was, to the last digit.
    tab.visit("data?bucket=fruit&key=exact")
    before = stored("fruit/exact")
    tab.click("Edit")
    tab.check_access("the editor")
    tab.confirm("Save")
    after = stored("fruit/exact")
    assert after.headers["ETag"] != before.headers["ETag"] and after.body == EXACT.encode(), after.body
    assert after.headers["Rondo-Meta-Owner"] == "ada" and after.headers["Rondo-Expires"], after.headers

    tab.visit("data?bucket=files")
    tab.click("New key")
    tab.field("Key").fill("raw")
    with tab.refused(412):
        tab.click("Save")
        tab.shows("This key already exists")
    tab.field("Key").fill("a/ü ?#")
    tab.field("Value").fill("first")
    tab.confirm("Save")
    name = "files/a/%C3%BC%20%3F%23"
    assert stored(name).body == b"first" and not stored(name).headers["Rondo-Expires"]
    tab.click("Set TTL")
    tab.field("TTL").fill("3d")
    tab.confirm("Set")
    tab.shows("expires in 3 d")
    cluster.put(name, "second")
    tab.click("Reload")
    expect(tab.page.locator(".value-view")).to_have_text("second")
    tab.click("Delete")
    tab.confirm("Cancel")
    assert stored(name).status == 200
    tab.click("Delete")
    tab.confirm("Delete")
    assert stored(name).status == 404

    with tab.refused(404):
        tab.visit("data?bucket=files&key=upload")
        tab.click("Write a value")
    tab.field("Or upload a file").set_input_files({"name": "dot.png", "mimeType": "image/png", "buffer": PNG})
    tab.confirm("Save")
    assert (stored("files/upload").body, stored("files/upload").headers["Content-Type"]) == (PNG, "image/png")


def editing(tab, cluster):
    """An edit changes only what was typed, also in a browser whose clock is a day ahead."""
    stored = lambda: cluster.send("GET", "/v1/kv/files/table")
    cluster.put("files/table", "a,b\r\n1,2\r\n", "text/csv", Rondo_Ttl="1h", Rondo_Meta_From="Orl\xe9ans")
    expiry = lambda: datetime.fromisoformat(stored().headers["Rondo-Expires"][:19])
    before = expiry()
    tab.page.add_init_script("{ const now = Date.now; Date.now = () => now() + 86_400_000; }")
    tab.visit("data?bucket=files&key=table")
    tab.click("Edit")
    tab.field("Value").fill("a,b\n1,3\n")
    tab.confirm("Save")
    assert (stored().body, stored().headers["Rondo-Meta-From"]) == (b"a,b\r\n1,3\r\n", "Orl\xe9ans"), stored().body
    assert abs((expiry() - before).total_seconds()) < 30, (before, expiry())


def hostile_pages(tab, cluster):
    """A stored page runs no script with the origin of the console."""
    cluster.put("files/evil", "<title>quiet</title><script>document.title = 'ran'</script>", "text/html")
    with tab.expecting("sandboxed", "status of 404"):
        tab.page.goto(f"{tab.url}/v1/kv/files/evil")
        title = tab.page.title()
        # Timers do not run in that page either, and the end of this block needs one.
        tab.visit("data")
    assert title == "quiet"


def siblings(tab, cluster):
    tab.visit("data?bucket=fruit&key=plum")
    one, other = cluster.get("/v1/replicas/fruit/plum")["lineage"]["concurrent"]
    tab.shows(f"{one} and {other} are concurrent")
    tab.page.locator(".sibling", has_text="three").get_by_role("button", name="Keep this one").click()
    expect(tab.page.locator(".value-view")).to_have_text(["three"])
    assert cluster.send("GET", "/v1/kv/fruit/plum").body == b"three"

    conflict(cluster, "brief/note", cluster.put("brief/note", "one"), "two", "three")
    cluster.send("PUT", "/v1/buckets/brief", b'{"ttl":"3h"}')
    tab.visit("data?bucket=brief&key=note")
    tab.page.get_by_role("button", name="Keep this one").first.click()
    tab.shows("the bucket's TTL and expire in 3 h")
    tab.confirm("Keep")
    assert cluster.send("GET", "/v1/kv/brief/note").headers["Rondo-Expires"]

    # This tab has never seen the ancestor.
    conflict(cluster, "fruit/list", cluster.put("fruit/list", "figs"), "figs\npears", "figs\nlimes")
    tab.visit("data?bucket=fruit&key=list")
    tab.click("Merge")
    tab.click("Save merged value")
    tab.shows("Resolve every conflict")
    tab.field("Value").fill("figs\npears\nlimes")
    tab.confirm("Save merged value")
    assert cluster.send("GET", "/v1/kv/fruit/list").body == b"figs\npears\nlimes"

    context = cluster.put("carts/ada", CART)
    tab.visit("data?bucket=carts&key=ada")
    one = CART | {"items": {"apples": 2, "bread": 1, "coffee": 1}}
    conflict(cluster, "carts/ada", context, one, CART | {"items": {"apples": 6}, "delivery": "Saturday"})
    tab.click("Reload")
    tab.shows("This key has 2 siblings")
    tab.check_access("a conflict")
    tab.click("Merge")
    tab.click("Use as common ancestor")
    tab.check_access("a merge")
    tab.confirm("Save merged value")
    assert cluster.get("/v1/kv/carts/ada") == CART | {"items": {"apples": 6, "coffee": 1}, "delivery": "Saturday"}

    # This tab has missed the ancestor. Beside what it has seen, the revocation looks like no change.
    cluster.put("carts/ann", {"admin": False, "city": "Rome"})
    tab.visit("data?bucket=carts&key=ann")
    granted = cluster.put("carts/ann", {"admin": True, "city": "Rome"})
    conflict(cluster, "carts/ann", granted, {"admin": False, "city": "Rome"}, {"admin": True, "city": "Oslo"})
    tab.click("Reload")
    tab.click("Merge")
    assert 'sibling 1\n  "admin": false' in tab.field("Value").input_value()


def merges(tab, _):
    tab.visit("data")
    marked = lambda one, other: f"{'<' * 7} sibling 1\n{one}{'=' * 7} sibling 2\n{other}{'>' * 7}"
    for texts, base, is_json, expected in [
        (["A\nb\nc", "a\nb\nC\nd"], "a\nb\nc", False, "A\nb\nC\nd"),
        (["a\nc", "a\nb\nc", "a\nc"], "a\nb\nc", False, "a\nc"),
        (["a\nX", "a\nY"], "a\nb", False, "a\n" + marked("X\n", "Y\n")),
        (["a\nb", "a"], None, False, "a\n" + marked("b\n", "")),
        (['{"a":1e400,"b":2}', '{"a":1}'], '{"a":1,"b":2}', True, '{\n  "a": 1e400\n}'),
        (['{"a":2}', "{}"], '{"a":1}', True, "{\n" + marked('  "a": 2\n', "") + "\n}"),
    ]:
        merge = "async ([texts, base, isJson]) => (await import('./merge.js')).merge(texts, base ?? undefined, isJson)"
        merged = tab.page.evaluate(merge, [texts, base, is_json])
        assert merged == expected, (texts, merged)

    assert not tab.page.evaluate("async () => (await import('./merge.js')).hasConflict('Heading\\n=======')")
    held = tab.page.evaluate("async () => (await import('./versions.js')).readReplicas('fruit', 'exact')")
    assert "12345678901234567890" in held["replicas"][0]["copy"]["versions"][0]["text"], held

    # A replica that is behind has an earlier version too. One that has a concurrent version does not.
    find = "async (given) => (await import('./versions.js')).earlierVersion('b', 'k', ...given)?.text"
    version = lambda etag, modified: {"etag": etag, "modified": modified, "text": etag}
    current = [version("left", "2"), version("right", "3")]
    for held, expected in [(version("old", "1"), "old"), (version("left", "2"), None), (version("new", "4"), None)]:
        assert tab.page.evaluate(find, [current, [{"node": "n3", "copy": {"versions": [held]}}]]) == expected, held


def folders(tab, cluster):
    for name in ["2025/12/a", "2026/01/a", "2026/01/b", "2026/notes", "gone/a", "readme"]:
        cluster.put(f"archive/{name}", "text")
    cluster.send("DELETE", "/v1/kv/archive/gone/a")
    conflict(cluster, "archive/2026/01/b", cluster.put("archive/2026/01/b", "one"), "two", "three")
    names = tab.page.get_by_role("group", name="Keys").get_by_role("link")
    tab.visit("data?bucket=archive")
    expect(names).to_have_text(["2025/", "2026/", "readme"])
    names.nth(1).click()
    expect(names).to_have_text(["01/", "notes"])
    tab.check_access("folders")
    tab.visit("home")
    tab.page.locator(".conflicts").get_by_role("link", name="archive").click()
    expect(names).to_have_text(["2026/01/b"])
    names.click()
    tab.shows("Write conflict")
    tab.page.get_by_role("heading", level=1).get_by_role("link", name="01", exact=True).click()
    expect(names).to_have_text(["a", "b"])
    cluster.send("DELETE", "/v1/kv/archive?prefix=")


def documents(tab, cluster):
    tab.visit("admin?bucket=baskets")
    tab.choose_kind("documents")
    tab.click("Save")
    tab.shows("Saved the properties")
    seen = cluster.put("baskets/c1", {"tea": 1, "jam": 1, "colour": "white"})
    conflict(cluster, "baskets/c1", seen, *({"tea": 1, "jam": 1, "colour": colour} for colour in ["red", "blue"]))
    tab.visit("data?bucket=baskets&key=c1")
    tab.shows("Conflicting values")
    expect(tab.page.locator(".value-view").last).to_contain_text("/colour")
    tab.check_access("a document")
    tab.click("Edit")
    assert cluster.send("PATCH", "/v1/kv/baskets/c1", b'{"jam":null,"egg":6}').status == 204
    tab.field("Value").fill('{"tea": 2, "jam": 1, "colour": "green"}')
    tab.confirm("Save")
    assert cluster.get("/v1/kv/baskets/c1") == {"tea": 2, "egg": 6, "colour": "green"}
    expect(tab.page.locator(".value-view")).to_have_count(1)


def odd_items(tab, cluster):
    """None of them keeps the console from showing the others."""
    for depth in (3_000, 15_000):
        cluster.put(f"odd/deep-{depth}", "[" * depth + "7" + "]" * depth, "application/json")
    for key in ("a%00b", "a%0D%0Ab", "-" * 1024):
        cluster.put(f"odd/{key}", b"\xff\0", "\xff/\xfe", Rondo_Meta_Odd="\xff")
    cluster.put("odd/false-gzip", "[1]", "application/json", Content_Encoding="gzip")
    cluster.put("odd/plain", "neighbour")
    tab.visit("data?bucket=odd")
    tab.shows("neighbour")
    expect(tab.page.locator("tbody code", has_text="[ [ [")).to_have_count(2)
    links = tab.page.get_by_role("group", name="Keys").get_by_role("link")
    expect(links).to_have_count(7)
    for address in [link.get_attribute("href") for link in links.all()]:
        tab.visit(address.removeprefix("#"))
        expect(tab.page.locator(".value-view").first).to_be_visible()
        expect(tab.page.locator("main")).not_to_contain_text("[object")
    cluster.send("DELETE", "/v1/kv/odd?prefix=")
