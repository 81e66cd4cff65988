"""Listings and deletes of many keys, as plans."""

import json
import operator
import sys
import warnings
from dataclasses import replace
from datetime import datetime
from typing import TypedDict

from ._calls import Level
from ._errors import RondoError, SkippedKeys
from ._http import Response
from ._lines import members, values_in
from ._nodes import Attempts, Nodes, Plan, check_names
from ._paths import escaped, escaped_bucket, query_of
from ._query import BOUNDS, QueryOptions, comparisons
from ._routing import Name, group_of_prefix
from ._values import Item, KeyInfo, Page, Version

PAGE_KEYS = 1000
# A page is in memory as a whole, and each value can have 4 MiB.
PAGE_VALUES = 100
# The keys that one request counts.
COUNTED_KEYS = 10_000
# The lines of a dump are exact. Earlier releases ignore `Prefer`.
STREAM_HEADERS = {"Accept": "application/x-ndjson", "Prefer": "versions"}


class RangeOptions(TypedDict, total=False):
    after: str
    end: str
    r: Level
    quorum: str


class ListOptions(RangeOptions, QueryOptions, total=False):
    delimiter: str
    reverse: bool
    siblings: bool
    watch: bool
    limit: int | None


class PageOptions(ListOptions, total=False):
    values: bool


class DeleteManyOptions(RangeOptions, total=False):
    w: Level


def stream(nodes: Nodes, method: str, path: str, group: Name | None) -> Plan[tuple[list[bytes], Response]]:
    """Repeats a request until its stream is complete. Returns the lines before the last, and that one as a reply."""
    attempts = Attempts(nodes, is_write=method != "GET", name=group, spans_keys=True)
    attempts.is_probed_first = attempts.is_write
    while True:
        result = yield from attempts.make(method, path, STREAM_HEADERS, b"")
        if isinstance(result, Response) and result.status < 300:
            *lines, last = result.body.rstrip().split(b"\n")
            result = replace(result, body=last)
            if result.json().get("end"):
                return lines, result
            problem = result.json().get("error", {"status": 502, "detail": "the response was cut off"})
            attempts.maybe_applied |= method == "DELETE"
            result = replace(result, status=problem["status"], body=json.dumps(problem).encode())
        yield attempts.fail(result)


class Listing:
    """The position of a listing."""

    def __init__(self, nodes: Nodes, bucket: str, prefix: str, options: ListOptions) -> None:
        check_names(options, PageOptions)
        self.nodes, self.path = nodes, f"/v1/kv/{escaped_bucket(bucket)}"
        self.comparisons = comparisons(options)
        # The prefix of a query is that of a field.
        self.group = None if options.get("index") else group_of_prefix(bucket, prefix)
        if options.get("group") is not None:
            self.group = (bucket, options["group"])
        compared = dict.fromkeys(["group", "eq", *BOUNDS])
        self.parameters: dict[str, object] = {**options, "prefix": prefix, **compared}
        self.left = sys.maxsize if (limit := options.get("limit")) is None else operator.index(limit)
        if self.left < 1:
            raise ValueError("the limit must be at least 1")

    def page(self) -> Plan[Page]:
        page, cursor = yield from (self.values() if self.parameters.get("values") else self.keys())
        self.go_on(len(page.keys) + len(page.folders), cursor)
        return page

    def go_on(self, listed: int, cursor: str | None) -> None:
        self.left = self.left - listed if cursor else 0
        self.parameters |= {"cursor": cursor, "after": None}

    def target(self, size: int) -> str:
        return self.path + query_of(self.parameters | {"limit": min(size, self.left)}) + self.comparisons

    def keys(self) -> Plan[tuple[Page, str | None]]:
        listed = (yield from self.nodes.send("GET", self.target(PAGE_KEYS), name=self.group)).json()
        details = [
            KeyInfo(
                item["key"], item["etag"], item["siblings"], item["bytes"], datetime.fromisoformat(item["modified"])
            )
            for item in listed["items"]
        ]
        keys, folders = [each.key for each in details], listed.get("folders", [])
        return Page(keys, folders, listed.get("watch_id"), details, skipped=listed.get("skipped", 0)), listed["next"]

    def values(self) -> Plan[tuple[Page, str | None]]:
        lines, end = yield from stream(self.nodes, "GET", self.target(PAGE_VALUES), self.group)
        items = [item_of(members(line.decode())) for line in lines]
        watch_id, skipped = end.headers.get("rondo-watch-id"), int(end.headers.get("rondo-skipped", 0))
        page = Page([item.key for item in items], [], watch_id, items=items, skipped=skipped)
        return page, end.json().get("next")

    def count(self) -> Plan[tuple[int, int]]:
        """The number of hits, and that of the keys which the index has skipped."""
        hits = skipped = 0
        while self.left > 0:
            part = (
                yield from self.nodes.send("GET", self.target(COUNTED_KEYS) + "&count=true", name=self.group)
            ).json()
            hits, skipped = hits + part["count"], max(skipped, part.get("skipped", 0))
            self.go_on(part["count"], part["next"])
        return hits, skipped


def item_of(line: dict[str, str]) -> Item:
    key, etag, context = (json.loads(line.get(name, "null")) for name in ("key", "etag", "context"))
    return Item(key, values_in(line), Version(etag, context))


def warn_of_skipped(skipped: int, bucket: str, options: ListOptions) -> None:
    """For the calls that hide their pages. The warning names the line that has made the call."""
    if skipped and not options.get("skipped"):
        index = f"the index {options.get('index')!r} of the bucket {bucket!r}"
        message = f"keys that exceed a limit of {index} may be missing: {skipped}; `skipped=True` lists them"
        warnings.warn(SkippedKeys(message, skipped), stacklevel=3)


def names_in(page: Page, options: ListOptions) -> list[str]:
    """Sorts the folders in among the keys. A query has none, and its keys are in the order of their fields."""
    return sorted(page.keys + page.folders, reverse=bool(options.get("reverse"))) if page.folders else page.keys


def delete_many(nodes: Nodes, bucket: str, prefix: str, options: DeleteManyOptions) -> Plan[int]:
    if not isinstance(prefix, str):
        # Programs may catch this type.
        raise ValueError("the prefix must be a string; use delete_all to empty a bucket")  # noqa: TRY004
    return (yield from delete_range(nodes, bucket, prefix, options))


def delete_all(nodes: Nodes, bucket: str, options: DeleteManyOptions) -> Plan[int]:
    try:
        return (yield from delete_range(nodes, bucket, None, options))
    except RondoError as error:
        if error.problem.get("parameter") != "all":
            raise
    # Nodes before release 0.5.0 know only the empty prefix.
    return (yield from delete_range(nodes, bucket, "", options))


def delete_range(nodes: Nodes, bucket: str, prefix: str | None, options: DeleteManyOptions) -> Plan[int]:
    check_names(options, DeleteManyOptions)
    # An empty variable must not widen the range.
    if not options.get("after", True) or not options.get("end", True):
        raise ValueError("`after` and `end` must not be empty")
    group = group_of_prefix(bucket, prefix or "")
    keys = "?all=true" if prefix is None else f"?prefix={escaped(prefix)}"
    query = keys + query_of(options).replace("?", "&")
    _, end = yield from stream(nodes, "DELETE", f"/v1/kv/{escaped_bucket(bucket)}{query}", group)
    return int(end.json()["deleted"])
