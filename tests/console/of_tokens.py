"""A cluster with TLS and access tokens."""

from playwright.sync_api import expect

from cluster import ADMIN_TOKEN, eventually
from of_members import kill_and_watch


def sign_in(tab, token):
    expect(tab.page.get_by_role("dialog", name="This cluster requires an access token")).to_be_visible()
    tab.field("Token").fill(token)
    tab.click("Sign in")


def tokens(tab, cluster):
    with tab.refused(401):
        tab.page.goto(f"{cluster.url()}/ui/#admin?part=tokens")
        sign_in(tab, "a-guess")
        tab.shows("the access token is not valid")
        tab.check_access("signing in")
        sign_in(tab, ADMIN_TOKEN)
        tab.shows("No tokens yet")
    made = {}
    for name in ["reader", "spare"]:
        tab.click("New token")
        tab.field("Name").fill(name)
        tab.field("Buckets").fill("fruit, shop-*")
        if name == "spare":
            tab.field("Bytes per second").fill("1048576")
            tab.field("Max value size (bytes)").fill("2048")
        tab.click("Create")
        made[name] = tab.field("Token").input_value()
        tab.confirm("Done")
    tab.shows("1 MiB / s, values up to 2 KiB")
    tab.check_access("tokens")
    status = lambda name: cluster.send("GET", "/v1/kv/fruit/exact", token=made[name]).status
    assert status("spare") == 200
    tab.click("Revoke spare")
    tab.confirm("Revoke")
    eventually("the token to end", lambda: status("spare") == 401)
    tab.visit("admin?part=backups")
    expect(tab.page.get_by_role("button", name="Back up now")).to_be_disabled()
    tab.visit("data?bucket=fruit&key=exact")
    tab.shows("The 3 replicas that responded agree")

    with tab.refused(401, 403):
        tab.click("Sign out")
        sign_in(tab, made["reader"])
        expect(tab.page.locator(".value-view")).to_contain_text("12345678901234567890")
        tab.shows("reader needs the scope admin")
        tab.click("Delete")
        tab.click("Delete")
        tab.shows("reader needs the scope write")
        tab.visit("admin?part=tokens")
        tab.shows("reader needs the scope admin")
    tab.visit("data")
    expect(tab.page.locator("tbody td:first-child")).to_have_text(["fruit"])


def failure_with_tls(tab, cluster):
    with tab.refused(401):
        tab.page.goto(cluster.url())
        sign_in(tab, ADMIN_TOKEN)
        tab.shows("The cluster is healthy.")
    kill_and_watch(tab, cluster, "n3")
