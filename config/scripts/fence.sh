#!/bin/sh
# fence.sh VALUE: a filter for rondo update. It refuses to replace what a later holder of the lock has written.
set -eu
read -r newest || true
[ "$RONDO_FENCE" -ge "${newest:-0}" ]
printf '%s\n' "$RONDO_FENCE" "$1"
