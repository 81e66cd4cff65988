#!/usr/bin/env bash
# optimise.sh [PROFILE]: builds target/PROFILE/rondo with profile-guided optimisation (docs/start/install.md).
# The first build counts what a local cluster runs under load. The second one lays out its code by these counts.
set -euo pipefail
cd "$(dirname "$0")/../.."
profile=${1:-dist} port=${BASE_PORT:-27700}
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
work=$target/optimise

# build FOLDER [FLAG]. The flags are passed in Cargo's encoded form, because a path in them may have spaces.
build() {
    local flags
    read -ra flags <<<"${RUSTFLAGS-}"
    flags+=("${@:2}")
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]-}") \
        cargo build --profile "$profile" --locked --package rondo-node --bin rondo --target-dir "$1"
}

# The format of the counts belongs to the compiler's version of LLVM.
PATH=$(rustc --print target-libdir)/../bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
if ! [[ $(llvm-profdata --version 2>&1) == *"version $llvm."* ]]; then
    echo "$0: building without a profile, because llvm-profdata $llvm is missing (rustup component add llvm-tools)" >&2
    build "$target"
    exit
fi

build "$work" "-Cprofile-generate=$work/counts"
rm -rf "$work/counts" "$work/data"
rondo=$work/$profile/rondo
export RONDO_ENDPOINT=127.0.0.1:$port,127.0.0.1:$((port + 10)),127.0.0.1:$((port + 20)),127.0.0.1:$((port + 30))
# With four nodes, some requests are forwarded. Small memtables make flushes and merges part of the load.
RONDO_STORAGE__MEMTABLE_BYTES=2097152 "$rondo" dev --nodes 4 --base-port "$port" --data-dir "$work/data" >"$work/log" 2>&1 &
cluster=$!
trap 'kill $cluster 2>/dev/null || true' EXIT
deadline=$((SECONDS + 120))
for endpoint in ${RONDO_ENDPOINT//,/ }; do
    until "$rondo" status --ready --endpoint "$endpoint" >/dev/null 2>&1; do
        kill -0 $cluster 2>/dev/null && ((SECONDS < deadline)) || { cat "$work/log" >&2; exit 1; }
        sleep 0.2
    done
done

# None of these loads is one of the benchmarks'.
train() { "$rondo" bench --keys 3000 --connections 20 --warmup 0s --requests "$@" >/dev/null; }
"$rondo" bucket set locks mode=linearizable >/dev/null
"$rondo" bucket set carts conflict=merge >/dev/null
train 60000 --preload --bucket sessions --value-size 200 --mix get=70,put=30
train 20000 --preload --bucket pages --value-size 6KiB --mix get=90,put=10 --distribution zipf:0.7 --r 1
train 15000 --preload --bucket locks --value-size 60 --mix get=60,put=40
train 10000 --bucket carts --mix patch
"$rondo" ls sessions >/dev/null
"$rondo" backup "$work/data/backup" >/dev/null
"$rondo" dump sessions | "$rondo" load - >/dev/null
kill $cluster
wait $cluster

llvm-profdata merge -o "$work/merged" "$work/counts"
# Cargo builds anew only if the flag changes, so the name follows from the content.
counts=$work/counts/$(cksum <"$work/merged" | cut -d ' ' -f 1).profdata
mv "$work/merged" "$counts"
build "$target" "-Cprofile-use=$counts"
