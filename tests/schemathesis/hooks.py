"""Adapts the generated requests to rules that a JSON schema cannot express.

Only valid values are replaced, by other valid ones. A value that is wrong on purpose stays wrong.
"""

import json
import re
import threading

import schemathesis

# N of the buckets under test. The cluster has three nodes.
N = 3
SHORT = re.compile(r"0*([1-9]|[1-9][0-9]|[1-9][0-9]{2}|1[0-9]{3})ms|0*[1-2]s")
TTL = re.compile(r"0*[1-9][0-9]*[smhd]?")
TTL_SECONDS_MAX = 3650 * 24 * 3600
AGE = re.compile(r"[0-9]+")
CONTEXT = re.compile(r"[A-Za-z0-9_-]{1,4096}")
CURSOR = re.compile(r"[A-Za-z0-9_-]{1,1381}")
# The patterns of the document.
QUOTED = r'"([!#-)+-~][!#-~]*|[*][!#-~]+)"'
EXAMPLE = '"6f3c2a91d7e845b0-1795266000123456"'
IF_MATCH = re.compile(rf"[ ,]*([*]|{QUOTED}( *,[ ,]*{QUOTED})*)[ ,]*")
ETAG = re.compile(r"s[0-9a-f]{32}|(0|[1-9a-f][0-9a-f]{0,15})-[1-9a-f][0-9a-f]{0,15}")
# The strings that the document allows for an option or a field.
SPELLINGS = {
    **dict.fromkeys(("r", "w", "quorum", "mode", "conflict", "blind_put", "durability", "siblings"), r"[a-z-]+|[0-9]"),
    **dict.fromkeys(("ttl", "timeout", "expires"), r"[0-9]+(ms|[smhd])?|none"),
    **dict.fromkeys(("values", "plan", "verbose", "all"), r"true|false"),
    "strict": "",
    "quota": r"[1-9][0-9]{0,5}(B|kB|[KMGT]iB|[MGT]B)?",
    **dict.fromkeys(("n", "max_siblings", "lease_reads", "requests_per_second", "bytes_per_second", "value_bytes"), ""),
}
NDJSON = "application/x-ndjson"
LISTING = "/v1/kv/{bucket}"
OBJECT = "/v1/kv/{bucket}/{key}"
# An OpenAPI document cannot have a parameter called Accept. So these types are requested in turn.
SHAPES = {
    LISTING: [None, NDJSON],
    OBJECT: [None, "application/vnd.rondo.siblings+json", "multipart/mixed"],
}

contexts: dict[tuple, str] = {}
etags: dict[tuple, str] = {}
cursors: dict[tuple, str] = {}
lock = threading.Lock()


def object_of(case):
    path = case.path_parameters or {}
    return (str(path.get("bucket")), str(path.get("key")))


def listing_of(case):
    path, query = case.path_parameters or {}, case.query or {}
    return (str(path.get("bucket")), str(query.get("prefix", "")))


def text(mapping, name):
    value = (mapping or {}).get(name)
    return value if isinstance(value, str) else None


def keep_wrong(place):
    """A node reads more spellings than the document has, such as ALL or "3". Makes them wrong for the node too."""
    for name, value in place.items() if hasattr(place, "items") else ():
        plain = SPELLINGS.get(str(name).lower().removeprefix("rondo-"))
        if name == "limits":
            keep_wrong(value)
        elif plain is not None and isinstance(value, str) and value and not re.fullmatch(plain, value):
            place[name] = value + "?"


@schemathesis.hook
def before_call(context, case, kwargs):
    # There, n is a parameter, and so a string.
    if case.path != "/v1/staleness":
        for place in (case.headers, case.query, case.body):
            keep_wrong(place)
    for place, names in ((case.headers, ("Rondo-R", "Rondo-W")), (case.query, ("r", "w"))):
        for name in names:
            # A number above N is refused.
            if (text(place, name) or "none") in "4567":
                place[name] = str(N)
    pairs = (
        ("Rondo-R", "r"),
        ("Rondo-W", "w"),
        ("Rondo-Quorum", "quorum"),
        ("Rondo-Timeout", "timeout"),
        ("Rondo-Ttl", "ttl"),
    )
    for header, parameter in pairs:
        # Header and parameter must not contradict each other.
        if text(case.headers, header) and parameter in (case.query or {}):
            del case.headers[header]
    for place, name in ((case.headers, "Rondo-Timeout"), (case.query, "timeout")):
        # With a deadline of a few milliseconds, 504 is a correct answer.
        if SHORT.fullmatch(text(place, name) or ""):
            place[name] = "5s"
    for place, name in ((case.headers, "Rondo-Ttl"), (case.query, "ttl")):
        # More than 3650 days are refused. With one second, the value is gone before it is read.
        if TTL.fullmatch(text(place, name) or ""):
            place[name] = "1h"
    for name in ("if_field", "eq") if case.path == OBJECT else ():
        # These need each other, and a linearizable bucket.
        if isinstance((case.query or {}).get(name), list):
            del case.query[name]
    if case.method == "PUT" and text(case.headers, "If-None-Match") == "*":
        # Only one condition is allowed.
        case.headers.pop("If-Match", None)
    if not text(case.headers, "Idempotency-Key"):
        # Only a write with a name can be a repetition.
        if AGE.fullmatch(str((case.headers or {}).get("Idempotency-Age"))):
            del case.headers["Idempotency-Age"]
        if CONTEXT.fullmatch(text(case.query, "repeats") or ""):
            del case.query["repeats"]
    if text(case.headers, "If-Match") == "0":
        # The generator falls back to 0: it has its own format for this header, and cannot combine that with a pattern.
        case.headers["If-Match"] = "*"
    condition = text(case.headers, "If-Match") or ""
    if condition == EXAMPLE or (IF_MATCH.fullmatch(condition) and turn(case) % 2 == 0):
        match_what_is_there(case)
    keep_made_up_out(case.headers, "Rondo-Context", CONTEXT, contexts, object_of(case))
    if case.path == LISTING and case.method == "DELETE":
        choose_keys(case)
    if isinstance(case.body, dict) and case.path != OBJECT:
        # A strict bucket would refuse later requests that are valid, and single_keys excludes some scopes.
        case.body.update({name: False for name in ("strict", "single_keys") if case.body.get(name) is True})
        # So would a small quota.
        if re.fullmatch(SPELLINGS["quota"] + r"|[1-9][0-9]*", str(case.body.get("quota"))):
            case.body["quota"] = "1000TB" if isinstance(case.body["quota"], str) else 10**15
    if case.path == LISTING:
        keep_made_up_out(case.query, "cursor", CURSOR, cursors, listing_of(case))
    if text(case.query, "siblings") == "json" and ETAG.fullmatch(text(case.query, "sibling") or ""):
        # Only one of the two is allowed.
        del case.query["sibling"]
    if len(text(case.headers, "Content-Encoding") or "") <= 1024:
        # The header comes back as it was sent. The client would then decode a value that was never encoded.
        (case.headers or {}).pop("Content-Encoding", None)
    if isinstance(case.body, dict) and case.path == "/v1/buckets/{bucket}":
        keep_within_cluster(case.body)
    if isinstance(case.body, list) and case.path == "/v1/batch":
        for line in case.body:
            if isinstance(line, dict):
                make_possible(line)
    if case.method in ("GET", "HEAD") and case.path in SHAPES:
        ask_for_a_shape(case)


def choose_keys(case: schemathesis.Case) -> None:
    """A delete of many keys needs exactly one of `prefix` and `all`."""
    case.query = dict(case.query or {})
    if case.query.get("all") not in (True, "true"):
        case.query.setdefault("prefix", "")
    elif "prefix" in case.query:
        del case.query["all"]


def keep_made_up_out(place, name, pattern, known, of):
    """Replaces an invented token by one from an earlier answer, or removes it."""
    if not pattern.fullmatch(text(place, name) or ""):
        return
    with lock:
        real = known.get(of)
    if real is None:
        del place[name]
    else:
        place[name] = real


def keep_within_cluster(properties):
    """Limits N, R and W to the number of nodes, and gives values a lifetime that outlasts the next request."""
    if properties.get("n") in range(1, 8):
        properties["n"] = N
    for name in ("r", "w"):
        if properties.get(name) in (4, 5, 6, 7, "4", "5", "6", "7"):
            properties[name] = N
    keep_alive(properties)


def keep_alive(fields):
    ttl = fields.get("ttl")
    if TTL.fullmatch(ttl if isinstance(ttl, str) else ""):
        fields["ttl"] = "1h"
    elif type(ttl) is int and 1 <= ttl <= TTL_SECONDS_MAX:
        fields["ttl"] = 3600


def make_possible(line):
    """Applies the rules for the headers and parameters of an object request to a line of a batch."""
    for name in ("r", "w"):
        if line.get(name) in (4, 5, 6, 7):
            line[name] = N
    keep_alive(line)
    if isinstance(line.get("if_fields"), dict) and 1 <= len(line["if_fields"]) <= 16 and line.get("op") != "get":
        # Invented names are no pointers, and the bucket is not linearizable.
        del line["if_fields"]
    if line.get("op") == "put" and line.get("if_none_match") == "*":
        line.pop("if_match", None)
    keep_made_up_out(line, "context", CONTEXT, contexts, (str(line.get("bucket")), str(line.get("key"))))


def turn(case):
    """Returns a number that depends only on the request, so that a seed always gives the same requests."""
    asked = json.dumps([case.path_parameters, case.query], sort_keys=True, default=str)
    return sum(asked.encode("utf-8", "surrogatepass"))


def match_what_is_there(case):
    """Replaces an invented ETag, which never matches, by a real one, or removes the condition."""
    with lock:
        real = etags.get(object_of(case))
    if real is None:
        del case.headers["If-Match"]
    else:
        case.headers["If-Match"] = real


def ask_for_a_shape(case):
    shapes = SHAPES[case.path]
    shape = shapes[turn(case) % len(shapes)]
    if shape is not None:
        case.headers = {**(case.headers or {}), "Accept": shape}


@schemathesis.hook
def after_call(context, case, response):
    values = response.headers.get("rondo-context")
    if values:
        with lock:
            contexts[object_of(case)] = values[0]
    if case.path == OBJECT:
        values = response.headers.get("etag")
        with lock:
            if values and "sibling" not in (case.query or {}):
                etags[object_of(case)] = values[0]
            elif response.status_code in (204, 404):
                etags.pop(object_of(case), None)
    if case.path == LISTING and case.method == "GET" and response.status_code == 200:
        tail = response.content.rsplit(b"\n", 2)[-2]
        following = json.loads(tail).get("next")
        if following is not None:
            with lock:
                cursors[listing_of(case)] = following


@schemathesis.serializer(NDJSON)
def to_lines(context, value):
    """Writes the elements of an array as lines. Any other value becomes one wrong line."""
    lines = value if isinstance(value, list) else [value]
    return b"".join(json.dumps(line, default=str).encode() + b"\n" for line in lines)


@schemathesis.deserializer(NDJSON)
def from_lines(context, response):
    return [json.loads(line) for line in response.content.splitlines()]


@schemathesis.check
def a_line_for_each_line(context, response, case):
    """Checks the answer to each line, because a batch is a 200 even if its lines fail."""
    if case.path != "/v1/batch" or response.status_code != 200:
        return
    answers = from_lines(None, response)
    asked = [line for line in (response.request.body or b"").splitlines() if line.strip()]
    if len(answers) != len(asked):
        raise AssertionError(f"{len(asked)} lines in, {len(answers)} lines out")
    if case.meta is None or not case.meta.generation.mode.is_positive:
        return
    for line, answer in zip(asked, answers):
        if answer["status"] not in (200, 204, 304, 404, 409, 412):
            raise AssertionError(f"{line} was answered with {answer}")
