#!/bin/sh
# dump.sh BUCKET DIRECTORY: stores a bucket in a file with today's date. Files older than two weeks are removed.
set -eu
file="$2/$1-$(date +%F).jsonl"
rondo dump "$1" --file "$file"
gzip -f "$file"
find "$2" -name "$1-[0-9][0-9][0-9][0-9]-[0-9][0-9]-[0-9][0-9].jsonl.gz" -mtime +14 -delete
