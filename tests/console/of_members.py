"""Changes of the members, and members that fail."""

import re
import time

from playwright.sync_api import expect

from browser import NARROW, WIDE, Tab
from cluster import ADMIN_TOKEN, Cluster, eventually

SHOWN_AS_DOWN_SECONDS = 5


def row(tab, name):
    return tab.page.locator(".members tbody tr").filter(has=tab.page.locator(".name-tag", has_text=name))


def change(tab, label, planned):
    tab.click(label)
    expect(tab.page.get_by_role("group", name="Plan")).to_contain_text(planned)
    tab.confirm("Confirm")


def disappears(tab, name):
    """What is below the row of the member moves up. That is the only shift that the console may make by itself."""
    with tab.expecting("layout shift"):
        expect(row(tab, name)).to_have_count(0)
        expect(tab.page.get_by_role("columnheader", name=name)).to_have_count(0)


def kill_and_watch(tab, cluster, name):
    tab.visit("home")
    cluster.kill(name)
    killed = time.monotonic()
    # This looks every 20 ms. `expect` would pause for up to a second between its attempts.
    tab.page.evaluate("""(text) => new Promise((resolve) => {
        const isOver = () => document.querySelector(".verdict").textContent.includes(text);
        const timer = setInterval(() => isOver() && resolve(clearInterval(timer)), 20);
        setTimeout(resolve, 30000);
    })""", f"{name} is down. Start it again")
    took = time.monotonic() - killed
    print(f"a killed node is shown as down after {took:.1f} s")
    assert took <= SHOWN_AS_DOWN_SECONDS


def check_whole_banner(tab):
    """Every line of advice is inside the banner, on a wide and on a narrow screen."""
    for size in [NARROW, WIDE]:
        tab.page.set_viewport_size(size)
        assert tab.page.locator(".verdict").evaluate("""(banner) => {
            const last = banner.querySelector("p:last-child");
            return last.getBoundingClientRect().bottom <= banner.getBoundingClientRect().bottom;
        }"""), size


def sick_member(tab: Tab, cluster: Cluster) -> None:
    """The answers of a healthy cluster are edited so that n2 has a slow disk and n3 has no history."""
    path = "/v1/nodes?node_history=true"
    eventually("a step on every member", lambda: all(node["history"] for node in cluster.get(path)["nodes"]))
    past = cluster.get(path)
    past["nodes"][1]["history"][-1]["sync_ms"] = 30_000
    past["nodes"][2]["history"] = []
    state = cluster.get("/v1/cluster")
    next(member for member in state["members"] if member["name"] == "n2")["failing_checks"] = ["slow_disk"]
    tab.page.route(re.compile("node_history"), lambda route: route.fulfill(json=past))
    tab.page.route("**/v1/cluster", lambda route: route.fulfill(json=state))

    tab.visit("nodes")
    expect(row(tab, "n2")).to_contain_text("slow disk")
    expect(tab.page.get_by_role("region", name="Sync time").locator("p")).to_have_text(["30 s", "highest: n2"])
    for title in ["CPU", "Errors per second", "Time stalled"]:
        lines = tab.page.get_by_role("region", name=title).locator(".series[d^=M]")
        expect(lines).to_have_text(["n1", "n2", "n4", "n5"])


def drain(tab, cluster):
    tab.visit("nodes")
    change(tab, "Drain n2", "You can stop n2 afterwards")
    expect(row(tab, "n2")).to_contain_text("drained")
    assert not cluster.is_ready("n2")
    change(tab, "Resume n2", "No data will move")
    expect(row(tab, "n2")).not_to_contain_text("drained")
    assert cluster.is_ready("n2")


def weight(tab, cluster):
    tab.visit("nodes")
    tab.click("Weight n1")
    tab.field("New weight").fill("2")
    tab.shows("partition replicas would move")
    tab.check_access("a plan")
    assert cluster.member("n1")["weight"] == 1
    tab.confirm("Confirm")
    eventually("the new weight", lambda: cluster.member("n1")["weight"] == 2)
    eventually("the end of the moves", lambda: not cluster.get("/v1/cluster")["moving"], 120)


def failure(tab, cluster):
    kill_and_watch(tab, cluster, "n2")
    for number in range(20):
        cluster.send("PUT", f"/v1/kv/fruit/late-{number}", b"late")
    tab.shows(re.compile(r"\d+ hints waiting for handoff"))

    # The partitions of n5 go to n2, which is in its zone. As long as n2 is down, they stay on their way.
    tab.visit("nodes")
    expect(row(tab, "n2")).to_contain_text("seen down by n1, n3, n4 and 1 more")
    change(tab, "Leave n5", "would move")
    expect(row(tab, "n5")).to_contain_text("leaving")
    tab.visit("home")
    tab.shows(re.compile(r"\d+ of \d+ partitions copied"))
    tab.check_access("a degraded cluster")
    check_whole_banner(tab)
    tab.visit("ring")
    traveller = tab.page.locator(".traveller").first
    first = traveller.bounding_box()
    eventually("a partition to travel", lambda: traveller.bounding_box() != first, 10)
    tab.visit("nodes")
    change(tab, "Stay n5", "move")
    expect(row(tab, "n5")).not_to_contain_text("leaving")

    tab.click("Replace n2")
    tab.shows("lost permanently")
    expect(tab.page.get_by_role("button", name="Confirm")).to_be_disabled()
    tab.choose("New member", "n5")
    tab.confirm("Confirm")
    disappears(tab, "n2")
    eventually("the end of the moves", lambda: not cluster.get("/v1/cluster")["moving"], 120)
    cluster.kill("n4")
    change(tab, "Remove n4", "would move")
    disappears(tab, "n4")

    # Three members are as few as N allows.
    with tab.refused(409):
        tab.click("Leave n3")
        tab.shows("2 members would remain")
    expect(tab.page.get_by_role("button", name="Confirm")).to_be_disabled()
    tab.visit("home")
    events = tab.page.get_by_role("group", name="Events").locator("tbody tr")
    expect(events).to_have_count(10)
    tab.click("Show older events")
    expect(events.nth(10)).to_be_visible()

    with tab.expecting("net::ERR_"):
        cluster.kill("n1")
        expect(tab.page.get_by_role("alert")).to_contain_text("This node is not responding")
        tab.page.goto("about:blank")


def lost_quorum(tab, cluster):
    cluster.kill("n2")
    cluster.kill("n3")
    tab.page.add_init_script(f"sessionStorage.setItem('rondo-token', '{ADMIN_TOKEN}')")
    with tab.refused(503, 504):
        tab.visit("data?bucket=fruit&key=apple-07")
        tab.shows("The value cannot be read")
    tab.shows("Only one replica responded")
    expect(tab.page.locator(".replica", has_text="n1")).to_contain_text('"ripe": 7')
    tab.check_access("a key without a quorum")
