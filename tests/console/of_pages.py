"""The pages of a healthy cluster."""

import re

from playwright.sync_api import expect

from browser import NARROW, WIDE, Tab
from cluster import Cluster, eventually

# What the first load of the console may transfer, without the answers of the API.
BYTES_MAX = 180_000
ADDRESSES = [
    "home", "ring", "nodes", "data", "data?bucket=fruit", "data?bucket=fruit&key=exact", "tradeoffs", "admin",
    "admin?part=tokens", "admin?part=backups",
]


def first_load(tab, cluster):
    tab.page.add_init_script("""new MutationObserver(() => {
        if (document.querySelector("main h1")) window.shownAt ??= performance.now();
    }).observe(document, { childList: true, subtree: true })""")
    policy = tab.page.goto(cluster.url()).headers["content-security-policy"]
    assert tab.page.url == f"{cluster.url()}/ui/" and "default-src 'none'" in policy and "unsafe" not in policy, policy
    tab.shows("Add a node in zone north.")
    entries = tab.page.evaluate("performance.getEntries().map((entry) => entry.toJSON())")
    loaded = [entry for entry in entries if "decodedBodySize" in entry]
    assert all(one["name"].startswith(cluster.url()) for one in loaded), "it needs another machine"
    sizes = [one["decodedBodySize"] for one in loaded if "/ui/" in one["name"]]
    print(f"{len(sizes)} files, {sum(sizes)} bytes, shown after {tab.page.evaluate('shownAt'):.0f} ms")
    assert 0 < sum(sizes) < BYTES_MAX


def ring(tab, cluster):
    tab.visit("ring")
    lit = lambda role: sorted(one.get_attribute("data-member") for one in tab.page.locator(f".member.{role}").all())
    for key in ["cherry", "apple"]:
        tab.field("Key").fill(key)
        placed = cluster.get(f"/v1/ring?bucket=fruit&key={key}")
        tab.shows(placed["token"])
        for role in ["owner", "fallback"]:
            assert lit(role) == sorted(node["name"] for node in placed[f"{role}s"]), (key, role)
    hatch = lambda name: tab.page.locator(f"#member-{name} .hatch").get_attribute("d")
    assert hatch("n1") == hatch("n4") and len({hatch("n1"), hatch("n2"), hatch("n3")}) == 3
    tab.check_access("the ring")
    tab.field("Key").blur()
    tab.picture("ring")
    tab.page.locator(".member[data-member=n2]").hover()
    expect(tab.page.locator(".centre")).to_contain_text(f"{100 * cluster.member('n2')['share']:.1f} %")
    expect(tab.page.locator(".arcs:not(.dim)")).to_have_attribute("data-member", "n2")
    tab.page.get_by_role("button", name="n3").focus()
    expect(tab.page.locator(".arcs:not(.dim)")).to_have_attribute("data-member", "n3")


def ring_legend(tab: Tab, cluster: Cluster) -> None:
    """A long name or zone is shortened. A share and a state never are, however narrow the window is."""
    state = cluster.get("/v1/cluster")
    long = {"name": "rondo-0.rondo.production.svc.cluster.local", "region": "europe-west", "zone": "europe-west4-a"}
    state["members"][0] |= long | {"share": 1, "state": "suspect"}
    state["members"][1] |= {"share": 0.258, "state": "leaving"}
    tab.page.route("**/v1/cluster", lambda route: route.fulfill(json=state))
    for width in [WIDE["width"], 901, NARROW["width"], 320]:
        tab.page.goto("about:blank")
        tab.page.set_viewport_size(WIDE | {"width": width})
        tab.visit("ring")
        expect(tab.page.locator(".legend .share")).to_contain_text(["100.0 %", "25.8 %"])
        clipped = tab.page.locator(".legend, .legend :is(button, .share, .badge)").evaluate_all(
            "(all) => all.filter((one) => one.scrollWidth > one.clientWidth).map((one) => one.textContent)"
        )
        assert not clipped, (width, clipped)
    tab.page.unroute_all(behavior="ignoreErrors")


def tradeoffs(tab, cluster):
    tab.visit("tradeoffs")
    slide = lambda name, value: tab.page.get_by_role("slider", name=re.compile(f"^{name} ")).fill(str(value))
    overlap = tab.page.get_by_role("listitem").filter(has_text="A read sees every acknowledged write")
    expect(overlap).to_contain_text("yes")
    tab.shows("is always fresh")
    slide("R", 1)
    slide("W", 1)
    expect(overlap).to_contain_text("a read can miss the latest write")
    tab.shows("writes needed for an estimate")
    tab.click("Send test traffic")
    expect(tab.page.get_by_role("button", name="Send test traffic")).to_be_enabled(timeout=120_000)
    tab.shows(re.compile(r"A read at R=1, 10 ms after a write at W=1, is fresh (more than )?[\d.]+ % of the time"))
    expect(tab.page.locator(".waits [aria-current]").last).to_contain_text(re.compile(r"W = 1p50 [\d.]+ ms"))
    slide("Age", 1)
    tab.check_access("trade-offs")
    slide("W", 3)
    slide("N", 2)
    expect(tab.page.locator(".waits li")).to_have_count(4)
    cluster.send("PUT", "/v1/buckets/tuned", b'{"quorum":"sloppy"}')
    tab.click("Apply to a bucket")
    tab.field("Bucket").fill("tuned")
    tab.shows("This bucket uses sloppy quorums")
    tab.confirm("Apply")
    assert {"n": 2, "r": 1, "w": 2}.items() <= cluster.get("/v1/buckets/tuned").items()
    cluster.send("DELETE", "/v1/buckets/tuned")


def properties(tab, cluster):
    defaults = cluster.get("/v1/buckets/ledger")
    tab.visit("admin")
    tab.field("Bucket").fill("ledger")
    tab.click("Open")
    tab.shows("Properties of ledger")
    tab.field("W").fill("9")
    with tab.refused(400):
        tab.click("Save")
        expect(tab.page.locator("#message.bad")).to_contain_text("9")
    tab.field("W").fill("all")
    tab.field("TTL").fill("1h")
    tab.field("Requests per second").fill("500")
    tab.choose("Quorum", "sloppy")
    tab.click("Save")
    tab.shows("Saved the properties")
    changed = {"w": "all", "ttl": 3600, "quorum": "sloppy", "limits": {"requests_per_second": 500}}
    assert cluster.get("/v1/buckets/ledger") == defaults | changed
    tab.check_access("properties")
    tab.field("Requests per second").fill("")
    tab.field("Bytes per second").fill("9000")
    tab.click("Save")
    eventually("other limits", lambda: cluster.get("/v1/buckets/ledger")["limits"] == {"bytes_per_second": 9000})
    tab.click("Restore defaults")
    tab.shows("After reset")
    tab.confirm("Restore")
    assert cluster.get("/v1/buckets/ledger") == defaults
    labels = tab.page.locator("form:has(.kind) label > span")
    expect(labels.first).to_have_text("Kind")
    for kind, shown in [("plain", ["W", "Max siblings"]), ("documents", ["W"]), ("linearizable", ["Lease reads"])]:
        tab.choose_kind(kind)
        expect(labels.filter(has_text=re.compile("^(W|Max siblings|Lease reads)$"))).to_have_text(shown)
        if kind == "plain":
            # The node would refuse this in a linearizable bucket, so a hidden field must not be sent.
            tab.field("W").fill("1")
    tab.choose("Lease reads", "true")
    tab.click("Save")
    eventually("the other mode", lambda: cluster.get("/v1/buckets/ledger").get("lease_reads"))
    tab.visit("data?bucket=ledger")
    for opening, value in [("New key", "1"), ("Edit", "2")]:
        tab.click(opening)
        if opening == "New key":
            tab.field("Key").fill("balance")
        tab.field("Value").fill(value)
        tab.confirm("Save")
        assert cluster.send("GET", "/v1/kv/ledger/balance").body == value.encode()


def backups(tab, cluster):
    tab.visit("admin?part=backups")
    tab.click("Back up now")
    expect(tab.page.get_by_role("cell", name="complete", exact=True)).to_be_visible(timeout=120_000)
    tab.shows(re.compile(r"Last backup \d+ \w+ ago"))
    tab.check_access("backups")
    cluster.run("backup", "verify", "backups")


def live_numbers(tab, cluster):
    with cluster.traffic():
        tab.visit("home")
        tile = lambda title: tab.page.locator(".tile", has_text=title)
        requests = tile("Requests per second")
        expect(requests.locator(".value")).to_have_text(re.compile(r"^[1-9]"))
        expect(tile("Latency")).to_contain_text(re.compile(r"[\d.]+ msp99: [\d.]+ m?s"))
        expect(tab.page.locator(".hot a").first).to_have_text("sessions")
        expect(tab.page.get_by_role("row", name="backup")).to_contain_text("the console")
        tab.check_access("home")
        # The chart gets a point each second.
        expect(requests.locator(".area")).to_have_attribute("d", re.compile(r"(L[^L]+){12}"))
        tab.picture("home")
        # A page that was just opened has the requests from before.
        eventually("a step", lambda: any(at["per_second"] for at in cluster.get("/v1/nodes?history")["history"][:-1]))
        tab.visit("home")
        first_x = requests.locator(".area").get_attribute("d").split()[0]
        assert float(first_x[1:]) < 99, first_x
        expect(requests.locator(".x-axis")).to_contain_text(re.compile(r"−\d+ min.*now"))
        tab.visit("nodes")
        for part in ["seen up by all 4 peers", "west", "% CPU", "MiB memory", "p99", cluster.member("n2")["version"]]:
            expect(tab.page.get_by_role("row", name="Drain n2")).to_contain_text(part)
        expect(tab.page.locator(".heat td.measured")).to_have_count(5 * 4)
        tab.check_access("nodes")


def backup_progress(tab, cluster):
    """A whole backup of this cluster may be over between two looks. So the test asks for one partition, and stops."""
    tab.visit("admin?part=backups")
    cluster.send("POST", "/v1/admin/backup/7", bytes(4), "n3", Content_Type="application/vnd.rondo.backup")
    expect(tab.page.locator(".work .busy")).to_contain_text(re.compile(r"1 of 64 partitions copied\d+ (s|min) left"))
    expect(tab.page.get_by_role("button", name="Back up now")).to_be_disabled()


def regions(tab: Tab, cluster: Cluster) -> None:
    """The other tests need a cluster without regions, so they are added to the answer of a real node."""
    state = cluster.get("/v1/cluster")
    near = {"name": "eu", "places": 3, "members": 5, "up": 5, "lag_seconds": 0}
    state["regions"] = [near, near | {"name": "us", "up": 0, "lag_seconds": 42}]
    state["members"] = [member | {"region": "eu"} for member in state["members"]]
    tab.page.route("**/v1/cluster", lambda route: route.fulfill(json=state))
    tab.visit("home")
    rows = tab.page.get_by_role("group", name="Regions").locator("tbody tr")
    expect(rows).to_have_text([re.compile("eu.*5 of 5 up.*none"), re.compile("us.*unreachable.*42 s")])
    tab.check_access("regions")
    for address in ["nodes", "ring"]:
        tab.visit(address)
        tab.shows("eu/east")
    tab.page.unroute_all(behavior="ignoreErrors")


def far_regions(tab: Tab, cluster: Cluster) -> None:
    """n2 and n4 are in a second region, 150 ms away. Only the way from n1 to n2 is slower than that."""
    state, nodes, buckets = (cluster.get(f"/v1/{path}") for path in ["cluster", "nodes", "buckets"])
    region = {"n1": "eu", "n2": "us", "n3": "eu", "n4": "us", "n5": "eu"}
    near = {"name": "eu", "places": 3, "members": 3, "up": 3, "lag_seconds": 0}
    state["regions"] = [near, near | {"name": "us", "places": 2, "members": 2, "up": 2}]
    state["members"] = [member | {"region": region[member["name"]]} for member in state["members"]]

    def trip(one, other):
        if (one, other) == ("n1", "n2"):
            return 900
        return None if one == other else 0.2 if region[one] == region[other] else 150

    for node in nodes["nodes"]:
        node["report"]["round_trips_ms"] = [trip(node["name"], other["name"]) for other in nodes["nodes"]]
    buckets["buckets"] = [buckets["buckets"][0] | {"regions": ["eu", "us"], "lost": True}]
    for path, answer in [("cluster", state), ("nodes", nodes), ("buckets", buckets)]:
        tab.page.route(f"**/v1/{path}", lambda route, _, answer=answer: route.fulfill(json=answer))

    tab.visit("nodes")
    for name, members in [("eu", ["n1", "n3", "n5"]), ("us", ["n2", "n4"])]:
        expect(tab.page.get_by_role("group", name=f"Members in {name}").locator(".name-tag")).to_have_text(members)
    expect(tab.page.locator(".heat tbody th")).to_have_text(["n1", "n3", "n5", "n2", "n4"])
    expect(tab.page.locator(".slowest li").first).to_contain_text("n1 → n2")
    red = tab.page.locator(".heat td.measured").evaluate_all("""(cells) => cells.filter((cell) => {
        const [red, green] = getComputedStyle(cell).backgroundColor.match(/\\d+/g).map(Number);
        return red > green;
    }).map((cell) => cell.textContent)""")
    assert len(red) == 1 and "900" in red[0], red
    tab.check_access("members by region")
    tab.visit("data")
    expect(tab.page.get_by_role("group", name="Buckets").locator("tbody tr")).to_have_text([re.compile("lost.*eu, us")])
    tab.page.unroute_all(behavior="ignoreErrors")


def keyboard(tab, _):
    tab.visit("home")
    for key in ["Tab", "Tab", "Tab", "Enter"]:
        tab.page.keyboard.press(key)
    expect(tab.page.get_by_role("heading", level=1)).to_have_text("Nodes")
    drain = tab.page.get_by_role("button", name="Drain n1")
    for key in ["Tab", "Tab", "Enter"]:
        tab.page.keyboard.press(key)
    expect(tab.page.get_by_role("dialog", name="Drain n1")).to_be_visible()
    tab.page.keyboard.press("Escape")
    # The table is drawn anew with each answer, and the focus stays.
    with tab.page.expect_response("**/v1/nodes"), tab.page.expect_response("**/v1/cluster"):
        expect(drain).to_be_focused()
    expect(drain).to_be_focused()


def narrow_screen(tab, _):
    tab.page.set_viewport_size(NARROW)
    for address in ADDRESSES:
        tab.visit(address)
        assert tab.page.evaluate("document.documentElement.scrollWidth") <= NARROW["width"], address
        if address == "home":
            tab.check_access("a narrow screen")
