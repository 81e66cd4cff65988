"""The console in a real browser: what it shows, what its buttons do, and that everyone can use it.

Arguments: the binary, Chromium, and perhaps the names of the tests to run. With CONSOLE_FROM_DISK=1, the browser gets
the files of node/http/ui, and not those in the binary.
"""

import os
import sys
import time
import traceback

from playwright.sync_api import Error, expect, sync_playwright

import of_buckets
import of_data
import of_large_cluster
import of_members
import of_pages
import of_proxy
import of_queries
import of_tokens
from browser import Tab
from cluster import Cluster

# The tests of a cluster run in this order. The last ones take it apart.
OPEN = [
    of_pages.first_load, of_data.browsing, of_data.types, of_data.writing, of_data.editing,
    of_data.hostile_pages, of_data.siblings, of_data.merges, of_data.folders, of_data.documents,
    of_data.odd_items,
    of_queries.previews, of_queries.columns, of_queries.queries,
    of_buckets.indexes, of_buckets.defaults, of_buckets.quota, of_buckets.kinds, of_buckets.groups,
    of_proxy.page_in_pieces, of_proxy.under_a_path, of_proxy.caching,
    of_pages.ring, of_pages.ring_legend,
    of_pages.backups, of_pages.live_numbers, of_pages.tradeoffs, of_pages.properties, of_pages.keyboard,
    of_pages.narrow_screen, of_pages.backup_progress, of_large_cluster.speed,
    of_pages.regions, of_pages.far_regions, of_members.sick_member,
    of_members.drain, of_members.weight, of_members.failure,
]
SECURE = [of_tokens.tokens, of_tokens.failure_with_tls, of_members.lost_quorum]


def passes(browser, cluster, test):
    began = time.monotonic()
    try:
        with Tab(browser, cluster.url(), test.__name__) as tab:
            test(tab, cluster)
    except (AssertionError, Error):
        print(f"{test.__name__}: FAILED\n{traceback.format_exc(limit=3)}", flush=True)
        return False
    print(f"{test.__name__}: ok, {time.monotonic() - began:.0f} s", flush=True)
    return True


def run(browser, cluster, tests):
    with cluster:
        of_data.fill(cluster)
        return [passes(browser, cluster, test) for test in tests]


def main(binary, chromium, *names):
    binary = os.path.abspath(binary)
    clusters = [
        (Cluster(binary, ["east", "west", "north", "east", "west"]), OPEN),
        (Cluster(binary, ["a", "a", "a"], is_secure=True), SECURE),
    ]
    chosen = [(cluster, [test for test in tests if not names or test.__name__ in names]) for cluster, tests in clusters]
    expect.set_options(timeout=30_000)
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=chromium, args=["--no-sandbox"])
        results = [result for cluster, tests in chosen if tests for result in run(browser, cluster, tests)]
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return 0 if results and all(results) else 1


sys.exit(main(*sys.argv[1:]))
