#!/usr/bin/env bash
# train.sh RONDO FOLDER: sends the requests of typical applications to a local cluster with its data in FOLDER.
# The compiler makes code that never ran here small and slow. None of these loads is one of the benchmarks'.
set -euo pipefail
rondo=$1 data=$2 port=${BASE_PORT:-27700}

# The user's settings are meant for another cluster.
unset "${!RONDO_@}" "${!OTEL_@}" LLVM_PROFILE_FILE
export RONDO_ENDPOINT=127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20)),127.0.0.1:$((port + 30))

# With four nodes, some requests are forwarded. Small memtables make flushes and merges part of the load.
RONDO_STORAGE__MEMTABLE_BYTES=2097152 "$rondo" dev --direct --nodes 4 --base-port "$port" --data-dir "$data" &
cluster=$!
# The nodes write their counts when they end. `jobs` names no process that has ended, whose id may be another's by now.
trap 'for job in $(jobs -pr); do kill "$job"; done; wait' EXIT

# Another cluster on the same ports must get no request. This one makes its nodes' folders once it has found the ports free.
ready() {
    local deadline=$((SECONDS + 120)) endpoint
    for endpoint in ${RONDO_ENDPOINT//,/ }; do
        until [ -d "$data/n4" ] && "$rondo" status --ready --endpoint "$endpoint" >/dev/null 2>&1; do
            kill -0 $cluster && ((SECONDS < deadline)) || exit 1
            sleep 0.2
        done
    done
}

# A stall of the machine fails the requests that are in flight, so each step has three attempts.
step() {
    for _ in 1 2 3; do
        ready
        "$@" >/dev/null && return
    done
    return 1
}

bench() { "$rondo" bench --keys 3000 --connections 20 --warmup 0s --requests "$@"; }
copy() { "$rondo" dump "$1" | "$rondo" load -; }
backup() { "$rondo" backup "$data/backup-$SECONDS"; }

chat() {
    for number in $(seq 2000); do
        echo "{\"bucket\":\"messages~grouped\",\"key\":\"room$((number % 20))/$number\",\"value\":{\"by\":\"user$((number % 7))\"}}"
    done | "$rondo" load - || return
    for number in $(seq 100); do
        "$rondo" ls messages~grouped "room$((number % 20))/" --reverse --limit 30 --values || return
        "$rondo" ls messages~grouped --index by --group "room$((number % 20))" --eq user3 || return
    done
}

transfers() {
    for number in $(seq 100); do
        printf '{"op":"add","bucket":"locks","key":"account%d","add":%d}\n' "$number" -1 $((number + 1)) 1 |
            "$rondo" transaction || return
    done
}

step "$rondo" bucket set locks mode=linearizable
step "$rondo" bucket set carts conflict=merge
step "$rondo" index add messages~grouped by group /by
step bench 60000 --preload --bucket sessions --value-size 200 --mix get=70,put=30
step bench 20000 --bucket sessions --value-size 200 --mix get=40,put=60 --route --idempotency-keys
step bench 20000 --preload --bucket pages --value-size 6KiB --mix get=90,put=10 --distribution zipf:0.7 --r 1
step bench 15000 --preload --bucket locks --value-size 60 --mix get=60,put=40
step bench 10000 --bucket carts --mix patch --idempotency-keys
step chat
step transfers
step "$rondo" ls sessions
step backup
step copy sessions
