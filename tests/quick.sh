#!/usr/bin/env bash
# `make quick`: runs the tests of the crates that differ from a commit, and one simulation of each kind. Further arguments choose
# among the tests.
set -euo pipefail
cd "$(dirname "$0")/.."

# After an edit, only the units that it affects are compiled again. The libraries are those of `cargo test`.
export CARGO_PROFILE_TEST_INCREMENTAL=true CARGO_PROFILE_TEST_CODEGEN_UNITS=256

since=$1
shift
changed=$(git diff --name-only "$since" -- && git ls-files --others --exclude-standard)
packages=()
while read -r path; do
    folder=$(dirname "$path")
    until [ -f "$folder/Cargo.toml" ]; do folder=$(dirname "$folder"); done
    # The root is no crate, and a crate without this dependency has no tests.
    if grep -q '^rondo-features.workspace' "$folder/Cargo.toml"; then
        packages+=("--package=$(grep -m 1 '^name = ' "$folder/Cargo.toml" | cut -d '"' -f 2)")
    fi
done <<<"$changed"

if ((${#packages[@]} == 0)); then
    echo "No crate with tests differs from $since."
elif (($#)); then
    cargo test "${packages[@]}" -- --quiet --include-ignored --skip manual_ --skip ::child_ "$@"
else
    cargo test "${packages[@]}" -- --quiet
    cargo test "${packages[@]}" --tests -- --quiet --ignored ::long_
fi

# Runs a program with `test = false` if one of its files differs.
if_changed() {
    if grep -Eq "$1" <<<"$changed"; then cargo test --workspace --test "$2" -- --quiet "${@:3}"; fi
}
if_changed '^tests/tests/(api|cli|client|deploy|membership)/' system "$@"
if_changed '^tests/faults/' faults "$@"
if_changed '^tests/sim/tests/sim/' sim "$@"
make --no-print-directory sim KIND=all SEED=0..1
