#!/bin/sh
# buckets.sh: creates the buckets for the recipes.
set -eu
for bucket in counters locks jobs settings; do
    rondo bucket set "$bucket" mode=linearizable
done
