#!/bin/sh
# worker.sh COMMAND...: runs the command for each waiting job, with the job on its stdin. A job is done if it succeeds.
set -eu
file=$(mktemp)
trap 'rm -f "$file"' EXIT
jobs=$(rondo ls jobs)
for job in $jobs; do
    JOB=$job FILE=$file rondo lock "job-$job" -- sh -ec '
        rondo del "locks/fences/job-$JOB" >/dev/null # Otherwise each job would leave a fencing number.
        rondo get "jobs/$JOB" >"$FILE"               # The job may be done since it was listed.
        "$@" <"$FILE"
        rondo del "jobs/$JOB" >/dev/null' sh "$@" || continue
done
