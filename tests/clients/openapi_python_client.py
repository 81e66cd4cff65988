"""Tests the client from openapi-python-client: bytes, JSON, siblings, a batch and typed errors."""

import json
import sys
from io import BytesIO

from rondo_client import Client, models
from rondo_client.api.buckets import put_bucket
from rondo_client.api.cluster import get_cluster
from rondo_client.api.many_keys import batch, list_keys
from rondo_client.api.objects import delete_object, get_object, patch_object, put_object
from rondo_client.types import File

client = Client(base_url=sys.argv[1])


def put(key, value, **choices):
    answer = put_object.sync_detailed("python", key, client=client, body=File(payload=BytesIO(value)), **choices)
    assert answer.status_code == 204, answer
    return answer


def get(key):
    return get_object.sync_detailed("python", key, client=client)


put("bytes", b"\x00\xff")
assert get("bytes").parsed.payload.read() == b"\x00\xff"
pear = models.PutObjectJsonBody.from_dict({"kind": "pear"})
assert put_object.sync_detailed("python", "json", client=client, body=pear).status_code == 204
assert json.load(get("json").parsed.payload) == {"kind": "pear"}

seen = put("siblings", b"1").headers["Rondo-Context"]
for value in (b"2", b"3"):
    put("siblings", value, rondo_context=seen)
conflict = get("siblings")
assert conflict.status_code == 409 and len(conflict.parsed.siblings) == 2, conflict
put("siblings", b"4", rondo_context=conflict.parsed.context)
assert get("siblings").parsed.payload.read() == b"4"

line = b'{"op":"get","bucket":"python","key":"json"}\n'
answers = batch.sync_detailed(client=client, body=File(payload=BytesIO(line)))
assert json.loads(answers.content)["value"] == {"kind": "pear"}, answers

missing = get("missing").parsed
assert missing.type_.value == "urn:rondo:problem:no-such-key", missing
refused = put_object.sync_detailed("python", "k", client=client, body=pear, rondo_w="9").parsed
assert refused.parameter == "Rondo-W", refused
assert delete_object.sync_detailed("python", "bytes", client=client).status_code == 204
assert [item.key for item in list_keys.sync("python", client=client).items] == ["json", "siblings"]
assert len(get_cluster.sync(client=client).members) == 3

# A second content type for PATCH would rename this class, and make every call fail.
put_bucket.sync("python-docs", client=client, body=models.BucketChange.from_dict({"conflict": "merge"}))
patch = models.PatchObjectBody.from_dict({"a": 1})
assert patch_object.sync_detailed("python-docs", "k", client=client, body=patch).status_code == 204
print("openapi-python-client: bytes, JSON, siblings, a batch and typed errors")
