#!/usr/bin/env bash
# `make quick`: runs the tests of the crates that differ from a commit, and one simulation of each kind. Further arguments choose
# among the tests.
set -euo pipefail
cd "$(dirname "$0")/.."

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
else
    cargo test "${packages[@]}" -- --quiet "$@"
fi
make --no-print-directory sim KIND=all SEED=0..1
