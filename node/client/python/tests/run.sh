#!/usr/bin/env bash
# Checks the types of the package, installs its wheel, and tests that against real nodes. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../../../.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
[ -n "${RONDO_TEST_BINARY:-}" ] || cargo build --quiet
RONDO_TEST_BINARY=$(realpath "${RONDO_TEST_BINARY:-$target/debug/rondo}")
export RONDO_TEST_BINARY PYTHONDONTWRITEBYTECODE=1
cd node/client/python

venv=$target/python-client
[ -x "$venv/bin/python" ] || python3 -m venv --clear "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
    --requirement tests/requirements.txt --requirement shop/requirements.txt .

# Several tests start programs. Without bytecode, each would compile these packages again.
PYTHONDONTWRITEBYTECODE='' "$venv/bin/python" -c 'import aiohttp, flask, rondo'

"$venv/bin/mypy" --cache-dir "$venv/mypy" src shop
"$venv/bin/pytest" --quiet -p no:cacheprovider --timeout 180 "$@"
