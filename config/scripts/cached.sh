#!/bin/sh
# cached.sh KEY COMMAND...: prints what the command prints, and runs it at most once in five minutes.
set -eu
key=$1
shift
file=$(mktemp)
trap 'rm -f "$file"' EXIT
if ! rondo get "cache/$key" --r one >"$file" 2>/dev/null; then
    "$@" >"$file"
    # Without the cache, the script still works.
    rondo put "cache/$key" --ttl 5m --file "$file" >/dev/null 2>&1 || true
fi
cat "$file"
