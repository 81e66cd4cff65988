#!/bin/sh
# claim.sh BUCKET/KEY WORKER: marks a waiting job as claimed by the worker. Fails with 6 if there is no such job.
set -eu
patch=$(jq -n --arg worker "$2" '[
    {op: "test", path: "/state", value: "waiting"},
    {op: "replace", path: "/state", value: "running"},
    {op: "add", path: "/worker", value: $worker}]')
request.sh PATCH "$1" -H 'Content-Type: application/json-patch+json' -d "$patch"
