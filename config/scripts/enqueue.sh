#!/bin/sh
# enqueue.sh TEXT: adds a job.
set -eu
number=$(rondo add counters/jobs)
printf %s "$1" | rondo put "jobs/$(printf %012d "$number")"
