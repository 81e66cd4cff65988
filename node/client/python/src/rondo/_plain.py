"""Decides whether a plain request does exactly what a line of a batch does. It costs the nodes less.

A line carries anything. A proxy can resolve a path, drop a header with an unusual name, or refuse a long head, and
HTTP itself trims the text of a header. So only what is known to be harmless is plain.
"""

import re
from collections.abc import Mapping
from typing import Any

KEY_BYTES_MAX, STORED_BYTES_MAX, META_FIELDS_MAX = 1024, 1024, 16
ODD_SEGMENTS = frozenset(["", ".", ".."])
META_NAME = re.compile(r"[a-z0-9-]+")
TEXT = re.compile(r"[!-~]([ -~]*[!-~])?")
WORD = re.compile(r"[\w*=-]{1,4096}", re.ASCII)
# No header has a time of expiry, and the tests of fields can be too long for a query.
ONLY_IN_A_LINE = frozenset(["expires", "if_fields"])
# The problem of a plain request names a header, where that of a line names its field.
FIELD_OF_HEADER = {"Rondo-Context": "context", "If-Match": "if_match", "If-None-Match": "if_none_match"}


def is_plain(line: Mapping[str, Any]) -> bool:
    if not ONLY_IN_A_LINE.isdisjoint(line):
        return False
    if not is_path(line["bucket"]) or "/" in line["bucket"]:
        return False
    if not (is_path(line["key"]) and has_plain_options(line)):
        return False
    return line["op"] != "put" or has_plain_metadata(line)


def is_path(name: object) -> bool:
    if not isinstance(name, str) or not name.isprintable() or "\\" in name:
        return False
    return len(name.encode()) <= KEY_BYTES_MAX and ODD_SEGMENTS.isdisjoint(name.split("/"))


def has_plain_options(line: Mapping[str, Any]) -> bool:
    words = [line[name] for name in ("w", "ttl", "context", "if_match") if line.get(name) is not None]
    is_flag = isinstance(line.get("keep_ttl"), bool | None)
    return is_flag and all(type(word) is int or matches(WORD, word) for word in words)


def has_plain_metadata(line: Mapping[str, Any]) -> bool:
    meta, encoding = line["meta"], line["content_encoding"]
    if len(meta) > META_FIELDS_MAX or not all(matches(META_NAME, name) for name in meta):
        return False
    texts = [line["content_type"], *([] if encoding is None else [encoding]), *meta, *meta.values()]
    return all(matches(TEXT, text) for text in texts) and sum(map(len, texts)) <= STORED_BYTES_MAX


def matches(pattern: re.Pattern[str], text: object) -> bool:
    return isinstance(text, str) and pattern.fullmatch(text) is not None
