#!/bin/sh
# total.sh PREFIX: adds up the counters whose names begin with PREFIX. jq is exact up to 2^53.
set -eu
counters=$(rondo dump counters --prefix="$1")
printf '%s\n' "$counters" | jq -s '[.[] | select(.key) | .value // .text | tonumber] | add // 0'
