"""The indexes of a bucket, one at a time, as plans."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, TypedDict

from ._calls import request
from ._nodes import Nodes, Plan, check_names
from ._paths import escaped, escaped_bucket, query_of


@dataclass(frozen=True)
class Index:
    """An index of a bucket: its JSON Pointers, and its options."""

    name: str
    fields: tuple[str, ...]
    keep_missing: bool
    ignore_case: bool
    through_arrays: bool


class IndexOptions(TypedDict, total=False):
    keep_missing: bool
    ignore_case: bool
    through_arrays: bool
    replace: bool


def index_of(shown: dict[str, Any]) -> Index:
    options = shown["keep_missing"], shown["ignore_case"], shown["through_arrays"]
    return Index(shown["name"], tuple(shown["fields"]), *options)


def path_of(bucket: str, *name: str) -> str:
    if not bucket or not all(name):
        raise ValueError("the bucket name and the index name must not be empty")
    return "/".join(["/v1/buckets", escaped_bucket(bucket), "indexes", *map(escaped, name)])


def indexes(nodes: Nodes, bucket: str) -> Plan[list[Index]]:
    reply = yield from nodes.send("GET", path_of(bucket))
    return [index_of(each) for each in reply.json()["indexes"]]


def add_index(nodes: Nodes, bucket: str, name: str, fields: str | Sequence[str], options: IndexOptions) -> Plan[Index]:
    check_names(options, IndexOptions)
    definition = {"fields": [fields] if isinstance(fields, str) else list(fields), **options}
    path = path_of(bucket, name) + query_of({"replace": definition.pop("replace", False)})
    return index_of((yield from request(nodes, "PUT", path, definition, None)).json())


def drop_index(nodes: Nodes, bucket: str, name: str) -> Plan[Index]:
    return index_of((yield from request(nodes, "DELETE", path_of(bucket, name), None, None)).json())
