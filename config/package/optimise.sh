#!/usr/bin/env bash
# optimise.sh [PROFILE]: builds target/PROFILE/rondo with profile-guided optimisation (docs/start/install.md).
# The first build counts what a local cluster runs under load. The second one lays out its code by these counts.
# If any step of that fails, this makes the plain build, and says so last. PGO=no asks for the plain build.
set -euo pipefail
cd "$(dirname "$0")/../.."
profile=${1:-dist}
mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
work=$target/optimise

# build FOLDER [FLAG]. The flags are passed in Cargo's encoded form, because a path in them may have spaces.
build() {
    local flags
    read -ra flags <<<"${RUSTFLAGS-}"
    flags+=("${@:2}")
    CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f' && echo "${flags[*]-}") \
        cargo build --profile "$profile" --locked --package rondo-node --bin rondo --target-dir "$1"
}

# The reason comes first too, so that a user who can remove it need not wait for the whole build.
end_with_plain_build() {
    echo "$0: $1, so the plain build follows" >&2
    build "$target"
    echo "$0: this is the plain build, which is slower, because $1" >&2
    exit 0
}

case ${PGO:-yes} in
yes) ;;
no) end_with_plain_build "PGO=no is set" ;;
*) echo "$0: PGO must be yes or no" >&2 && exit 2 ;;
esac

# The format of the counts belongs to the compiler's version of LLVM.
PATH=$(rustc --print target-libdir)/../bin:$PATH
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
[[ $(llvm-profdata --version 2>&1) == *"version $llvm."* ]] ||
    end_with_plain_build "llvm-profdata $llvm is missing (rustup component add llvm-tools)"

build "$work" "-Cprofile-generate=$work/counts" || end_with_plain_build "the program that counts could not be built"
rm -rf "$work/counts" "$work/data"
timeout --foreground 30m bash config/package/train.sh "$work/$profile/rondo" "$work/data" >"$work/log" 2>&1 ||
    end_with_plain_build "the training failed: see $work/log"
llvm-profdata merge -o "$work/merged" "$work/counts" || end_with_plain_build "the counts could not be read"

# Cargo builds anew only if the flag changes, so the name follows from the content.
counts=$work/counts/$(cksum <"$work/merged" | cut -d ' ' -f 1).profdata
mv "$work/merged" "$counts"
build "$target" "-Cprofile-use=$counts" || end_with_plain_build "the compiler could not use the counts"
echo "$0: this build is optimised with a profile" >&2
