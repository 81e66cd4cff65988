#!/bin/sh
# restore.sh BUCKET FILE: replaces the contents of a bucket with a dump.
set -eu
# A pipe can be read only once.
copy=$(mktemp)
trap 'rm -f "$copy"' EXIT
cat -- "$2" >"$copy"
# Nothing changes if the file is empty, damaged, incomplete, or no dump.
rondo load --check "$copy" --format dump --bucket "$1"
# Nothing is deleted if the nodes refuse a record, as by a limit of the bucket.
rondo load "$copy" --bucket "$1"
rondo bucket drop "$1" --yes
rondo load "$copy" --bucket "$1"
