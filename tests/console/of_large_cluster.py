"""A cluster of 100 nodes. One machine cannot run it, so the answers of a real node are multiplied."""

import json
import random

from playwright.sync_api import expect

MEMBERS, PARTITIONS = 100, 4096
# CPU time of the page's thread, which does not depend on what else the machine does.
FIRST_DRAWING_MS_MAX = 1000
BUSY_SHARE_MAX = 0.15
WATCHED_MS = 4000


def answers(cluster):
    """A function for each route. Each answer has other numbers, as in a cluster under load."""
    names = [f"node-{number:02}" for number in range(MEMBERS)]
    state, nodes = cluster.get("/v1/cluster"), cluster.get("/v1/nodes")
    member, node = state["members"][0], nodes["nodes"][0]
    owners = [random.sample(range(MEMBERS), 3) for _ in range(PARTITIONS)]
    placed = [{"name": names[owner]} for owner in owners[1024]]

    def of_member(place, name):
        disk = member["disk"] | {"used_bytes": random.randrange(1 << 36)}
        return member | {"name": name, "zone": f"zone-{place // 25}", "share": 1 / MEMBERS, "disk": disk}

    def of_node(place, name):
        trips = [round((0.3 + 9 * abs(place // 25 - to // 25)) * random.uniform(1, 1.5), 3) for to in range(MEMBERS)]
        return node | {"name": name, "report": node["report"] | {"cpu": random.random(), "round_trips_ms": trips}}

    return {
        "cluster": lambda: state | {"members": [of_member(*each) for each in enumerate(names)]},
        "nodes": lambda: nodes | {"nodes": [of_node(*each) for each in enumerate(names)]},
        "partitions": lambda: {"epoch": 1, "n": 3, "members": names, "owners": owners, "moving": {}},
        "ring?*": lambda: {"token": "4" + "0" * 15, "partition": 1024, "owners": placed, "fallbacks": []},
    }


def speed(tab, cluster):
    for path, answer in answers(cluster).items():
        tab.page.route(f"**/v1/{path}", lambda route, _, answer=answer: route.fulfill(body=json.dumps(answer())))
    tab.visit("data")
    session = tab.page.context.new_cdp_session(tab.page)
    session.send("Performance.enable", {"timeDomain": "threadTicks"})

    def busy_ms():
        metrics = session.send("Performance.getMetrics")["metrics"]
        return 1000 * next(metric["value"] for metric in metrics if metric["name"] == "TaskDuration")

    for address, part, count in [("home", ".tile", 4), ("ring", ".arcs", MEMBERS), ("nodes", ".changes", MEMBERS)]:
        began = busy_ms()
        tab.visit(address)
        expect(tab.page.locator(part)).to_have_count(count)
        drawn = busy_ms()
        tab.page.wait_for_timeout(WATCHED_MS)
        first, share = drawn - began, (busy_ms() - drawn) / WATCHED_MS
        print(f"{MEMBERS} nodes, {address}: drawn in {first:.0f} ms, then busy {share:.0%} of the time")
        assert first < FIRST_DRAWING_MS_MAX and share < BUSY_SHARE_MAX
    tab.page.locator("canvas").hover(position={"x": 1, "y": 599})
    tab.shows("Selected: node-99 → node-00")
    tab.page.unroute_all(behavior="ignoreErrors")
