#!/usr/bin/env bash
# `make test-all`: runs every test that this machine has the programs for, and prints the time of each stage.
set -euo pipefail
cd "$(dirname "$0")/.."
. tests/stages.sh

stage build
stop_after_failure
all_tests
