"""Indexes, kept changes, kinds and groups of buckets."""

import json
import re

from browser import Tab
from cluster import Cluster, eventually
from playwright.sync_api import expect


def set_properties(cluster: Cluster, bucket: str, **properties: object) -> None:
    answer = cluster.send("PUT", f"/v1/buckets/{bucket}", json.dumps(properties).encode())
    assert answer.status == 200, answer.body


def create_index(tab: Tab, name: str, *fields: str) -> None:
    """Fills in the dialog, and leaves it open."""
    tab.click("New index")
    for label, value in zip(["Name", "First field", "Second field"], [name, *fields]):
        tab.field(label).fill(value)


def wait_for_index(cluster: Cluster, query: str) -> None:
    eventually("the index", lambda: cluster.send("GET", f"/v1/kv/{query}&r=all").status == 200)


def indexes(tab: Tab, cluster: Cluster) -> None:
    stored = lambda: cluster.get("/v1/buckets/tasks")["indexes"]
    names = tab.page.get_by_role("group", name="Indexes").locator("td:first-child")
    cluster.put("tasks/dated", {"status": "Open", "due": 1})
    cluster.put("tasks/undated", {"status": "OPEN"})
    tab.visit("admin?bucket=tasks")
    set_properties(cluster, "tasks", indexes={"unseen": ["/owner"]})
    tab.field("TTL").fill("3d")
    create_index(tab, "status", "status", "/due")
    tab.field("Ignore case").check()
    tab.check_access("a new index")
    tab.confirm("Create")
    expect(names).to_have_text(["status", "unseen"])
    expect(tab.field("TTL")).to_have_value("3d")
    status = {"fields": ["/status", "/due"], "keep_missing": True, "ignore_case": True, "through_arrays": True}
    assert stored() == {"status": status, "unseen": ["/owner"]}, stored()

    create_index(tab, "unseen", "other")
    with tab.refused(409):
        tab.click("Create")
        expect(tab.page.get_by_role("dialog").get_by_role("alert")).to_contain_text("unseen")
    tab.confirm("Cancel")
    tab.check_access("indexes")
    tab.click("Drop unseen")
    tab.confirm("Drop")
    expect(names).to_have_text(["status"])
    assert stored() == {"status": status}, stored()

    wait_for_index(cluster, "tasks?index=status")
    tab.page.get_by_role("link", name="Find by field").click()
    tab.field("/status is").fill("open")
    tab.click("Find")
    tab.page.wait_for_url("**index=status&eq=open")
    expect(tab.page.get_by_role("group", name="Keys").get_by_role("link")).to_have_text(["undated", "dated"])
    cluster.send("DELETE", "/v1/kv/tasks?prefix=")
    cluster.send("DELETE", "/v1/buckets/tasks")


def quota(tab: Tab, cluster: Cluster) -> None:
    tab.visit("admin?bucket=logs")
    tab.field("Quota").fill("1kB")
    tab.click("Save")
    tab.shows("Saved the properties")
    assert cluster.get("/v1/buckets/logs")["quota"] == 1000
    cluster.put("logs/%3Cb%3Ehot", "x" * 1000)
    tab.visit("home")
    tab.shows("bucket logs has reached its quota")

    def is_hot() -> bool:
        cluster.send("GET", "/v1/kv/logs/%3Cb%3Ehot")
        return tab.page.get_by_role("link", name="logs/<b>hot").count() == 1

    eventually("the hot key, as text", is_hot)
    tab.visit("data")
    tab.shows("% of quota")
    cluster.send("DELETE", "/v1/kv/logs?all=true")
    cluster.send("DELETE", "/v1/buckets/logs")


def defaults(tab: Tab, cluster: Cluster) -> None:
    stored = lambda: cluster.get("/v1/buckets/events")
    before = stored()
    tab.visit("admin?bucket=events")
    tab.field("Change feed retention").fill("7d")
    tab.click("Save")
    tab.shows("Saved the properties")
    assert stored()["keep_changes"] == 7 * 86400
    tab.field("Change feed retention").fill("3d")
    tab.click("Save")
    tab.shows("Changes older than 3d will be dropped")
    tab.confirm("Save")
    assert stored()["keep_changes"] == 3 * 86400

    # Another client changes the bucket after the page was drawn, and again while the dialog is open.
    set_properties(cluster, "events", indexes={"day": ["/day"]}, conflict="lww", limits={"value_bytes": 9000})
    tab.click("Restore defaults")
    rows = tab.page.get_by_role("group", name="Changes").locator("tbody tr")
    expect(rows).to_have_count(4)
    for row in [
        "Index day/daydropped", "Change feed retention3 ddropped", "Conflictslwwsiblings", "Max value size9000none",
    ]:
        expect(rows.filter(has_text=row)).to_have_count(1)
    tab.check_access("what a reset changes")
    set_properties(cluster, "events", ttl=60)
    tab.click("Restore")
    tab.shows("changed while this dialog was open")
    expect(rows).to_have_count(5)
    assert "indexes" in stored()
    tab.confirm("Restore")
    assert stored() == before
    tab.shows("This bucket has no indexes")
    tab.click("Restore defaults")
    tab.shows("Nothing will change")


def kinds(tab: Tab, cluster: Cluster) -> None:
    chosen = {
        "documents": {"conflict": "merge"}, "last writer wins": {"conflict": "lww"},
        "linearizable": {"mode": "linearizable"}, "plain": {"w": "all"},
    }
    for number, properties in enumerate(chosen.values()):
        set_properties(cluster, f"kind-{number}", **properties)
    tab.visit("data")
    tab.field("Filter by name").fill("kind-")
    expect(tab.page.locator("td:nth-child(2)")).to_have_text(list(chosen))
    for number in range(len(chosen)):
        cluster.send("DELETE", f"/v1/buckets/kind-{number}")


def groups(tab: Tab, cluster: Cluster) -> None:
    bucket = "chat~grouped"
    for key, author in [("hall/1", "ann"), ("hall/2", "bob"), ("hall/3", "ann"), ("yard/4", "ann")]:
        cluster.put(f"{bucket}/{key}", {"by": author})
    tab.visit(f"admin?bucket={bucket}")
    create_index(tab, "by", "by")
    tab.confirm("Create")
    assert cluster.get(f"/v1/buckets/{bucket}")["indexes"]["by"]["fields"] == ["group", "/by"]
    wait_for_index(cluster, f"{bucket}?index=by&group=hall")

    keys = tab.page.get_by_role("group", name="Keys").get_by_role("link")
    tab.visit("data")
    expect(tab.page.get_by_role("row", name=bucket)).to_contain_text("plain, grouped")
    tab.page.get_by_role("link", name=bucket).click()
    expect(tab.page.locator("td .badge")).to_have_text(["group"] * 2)
    keys.first.click()
    expect(keys).to_have_text(["1", "2", "3"])
    tab.click("Sort descending")
    expect(keys).to_have_text(["3", "2", "1"])
    expect(tab.field("Group")).to_have_value("hall")
    expect(tab.field("Descending order")).to_be_checked()
    tab.field("/by is").fill("ann")
    tab.click("Find")
    expect(keys).to_have_text(["hall/3", "hall/1"])
    tab.check_access("a query in a group")
    keys.first.click()
    tab.page.get_by_role("link", name="Show on the ring").click()
    expect(tab.field("Bucket").and_(tab.page.locator(":valid"))).to_have_value(bucket)

    # Another partition has no quorum.
    whole = re.compile(r"/v1/kv/chat~grouped\?delimiter")
    tab.page.route(whole, lambda route: route.fulfill(status=503, json={"detail": "too few owners"}))
    with tab.refused(503):
        tab.visit(f"data?bucket={bucket}")
        tab.shows("too few owners")
    tab.field("Key prefix").fill("yard/")
    tab.click("Show")
    expect(keys).to_have_text(["4"])
    cluster.send("DELETE", f"/v1/kv/{bucket}?prefix=")
    cluster.send("DELETE", f"/v1/buckets/{bucket}")
