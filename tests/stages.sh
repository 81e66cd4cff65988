# shellcheck shell=bash
# The stages of `make test-all` and `.ci/run`, and the means to run them side by side (CONTRIBUTING.md).

work=$(mktemp -d)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
touch "$work/times" "$work/failures"
export PATH=$PATH:/usr/sbin
# CI has every program and right, so it sets this and nothing is left out.
is_complete=${is_complete:-false}

# Runs a function, and notes its time and whether it failed. A failure does not stop the other stages.
# `set -e` has no effect within the function, so it must chain its commands with `&&`.
stage() {
    local TIMEFORMAT="$1: %0R s from second $SECONDS on, with %0U + %0S s of CPU time"
    { time "$1" 2>&1 | tee "$work/$1.log"; } 2>>"$work/times" || echo "$1" >>"$work/failures"
}

# Runs these stages one after the other in the background. `join` waits for them, and shows their output.
lanes=()
lane() {
    for name; do stage "$name"; done >"$work/lane-${#lanes[@]}" &
    lanes+=($!)
}

join_last() {
    local number=$((${#lanes[@]} - 1))
    wait "${lanes[number]}"
    cat "$work/lane-$number"
    unset "lanes[number]"
}

join() {
    while [ "${#lanes[@]}" -gt 0 ]; do join_last; done
}

stop_after_failure() {
    [ ! -s "$work/failures" ] || exit 1
}

# Ends the lanes after an early exit. Background jobs of a script ignore Ctrl-C.
stop_children() {
    local child
    for child in $(pgrep -P "$1"); do
        kill -STOP "$child" || continue
        stop_children "$child"
        kill -KILL "$child" || true
    done
}

report() {
    { stop_children $$; wait; } 2>/dev/null
    while read -r name; do
        printf '\nFAILED: %s\n' "$name"
        { grep -a -m 5 -A 8 "' .*panicked at" "$work/$name.log" || tail -n 20 "$work/$name.log"; } | cut -c 1-400
    done <"$work/failures"
    echo
    cat "$work/times"
    echo "all: $SECONDS s"
    rm -rf "$work"
}
trap report EXIT
trap 'echo INTERRUPTED >>"$work/times"; : >"$work/failures"; exit 130' INT TERM

# Whether the calling stage must be left out, because this command fails. The report then says so.
lacks() {
    if $is_complete || "$@" &>/dev/null; then return 1; fi
    echo "NOT RUN: ${FUNCNAME[1]}, because \`$*\` fails" >>"$work/times"
}

cargo_test() {
    cargo test --workspace --no-fail-fast "$@"
}

build() {
    cargo test --workspace --locked --no-run
}

build_further_tests() {
    cargo test --workspace --locked --no-run --test '*'
}

# The generic code of the HTTP server is compiled in the binary's own crate. Optimising it takes a minute, which pays off
# only with hundreds of clusters.
build_faster_binary() {
    cargo build --profile test --features test-libraries --config profile.test.package.rondo-node.opt-level=2 &&
        mkdir -p "$target/test-all" && cp "$target/debug/rondo" "$target/test-all/rondo"
}

readme_tests() {
    cargo test --workspace
}

long_tests() {
    cargo_test --tests -- --ignored --test-threads 3 ::long_
}

# The remaining tests that the README's command ignores. They mount file systems, or drop pages from the cache.
root_tests() {
    lacks test "$(id -un)" = root || cargo_test --tests -- --ignored \
        --skip manual_ --skip ::child_ --skip ::timed_ --skip ::long_ --skip whatever_the_disk_does
}

# Clusters that start together look idle at first, and then starve each other. So each core gets at most three tests.
real_clusters() {
    local cores
    cores=$(getconf _NPROCESSORS_ONLN)
    local options=(--skip ::timed_ --test-threads $((cores < 4 ? 3 * cores : 12)))
    if $is_complete; then options+=(--include-ignored --skip manual_ --skip ::child_ --skip deploy::containers::); fi
    cargo_test --test system --test faults -- "${options[@]}"
}

# Virtual time has no deadline, so these take the CPU time that the other stages leave.
simulations() {
    nice -n 19 cargo test --workspace --test sim -- --test-threads "$(getconf _NPROCESSORS_ONLN)"
}

disk_faults() {
    lacks test "$(uname -sm)" = "Linux x86_64" || make io-sample
}

# The tests that load every script, and those in which the console changes data. `make console` runs all.
console() {
    lacks hash python3 chromium nginx || CONSOLE_IMAGES=$work tests/console/run.sh \
        first_load types writing editing hostile_pages siblings merges documents previews queries \
        columns indexes defaults groups page_in_pieces under_a_path caching sick_member
}

python_client() {
    lacks python3 -c 'import ensurepip' || make python
}

typescript_client() {
    lacks hash node npm tsc chromium python3 curl || make typescript
}

generated_clients() {
    lacks hash python3 go curl || BINARY=$RONDO_TEST_BINARY make go clients
}

# With four clusters under load on two slow cores, a node can wait for a second before it runs.
time_limits() {
    cargo_test --tests -- --ignored ::timed_ && cargo_test --test system --test faults -- --test-threads 2 ::timed_
}

containers() {
    lacks docker info || cargo_test --test system -- --include-ignored --test-threads 3 deploy::containers::
}

# Runs every stage that follows the build. The timed tests mostly wait, so the simulations and the caller's lanes, which must
# have the lowest priority too, may go on beside them. A priority has no effect on containers, so those run alone.
all_tests() {
    stage readme_tests
    stage build_further_tests
    stage build_faster_binary
    stop_after_failure
    export RONDO_TEST_BINARY=$target/test-all/rondo
    lane simulations
    lane disk_faults long_tests root_tests console python_client typescript_client generated_clients
    stage real_clusters
    join_last
    stage time_limits
    join
    stage containers
    stop_after_failure
}
