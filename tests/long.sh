#!/usr/bin/env bash
# `make test-long`: spreads a budget of time over the suites that search with random seeds (tests/README.md).
set -uo pipefail
cd "$(dirname "$0")/.." || exit

minutes=${1-} profile=${2-} seed=${3-$((RANDOM * 32768 + RANDOM + 1))}
if ! [[ $minutes =~ ^[1-9][0-9]{0,5}$ && $profile && $seed =~ ^(0|[1-9][0-9]{0,14})$ ]]; then
    echo "usage: $0 MINUTES PROFILE [SEED], where MINUTES (1 or more) and SEED are whole numbers" >&2
    exit 2
fi
target=${CARGO_TARGET_DIR:-target}
case $profile in test | dev) programs=$target/debug ;; *) programs=$target/$profile ;; esac
cargo_test=(cargo test --profile "$profile" --workspace --test={binary,engine,faults,gossip,ring,sample,sim,smoke,storage,system,versions})
logs=$target/test-long/$seed
# A command that runs for so many seconds beyond the end of its suite is taken to hang.
overrun_max=900
# Data lies on a real disk, and clients never pause.
full_load="TMPDIR=${TMPDIR:-/var/tmp} RONDO_FULL_LOAD=1"

# Runs a command with its output in $log. After a failure, it keeps that output and notes how to repeat the command.
attempt() {
    log=$logs/$name.log
    timeout --kill-after 10 $((seconds + overrun_max)) env "$@" >"$log" 2>&1 &
    wait $! && return
    local status=$? kept=$logs/failure-$((++failures)).log
    cp "$log" "$kept"
    {
        echo "FAILED in $name with status $status; the output is in $kept. To repeat it:"
        # The simulator and the disk-fault suite name a command for each failing case.
        grep -Eo "make sim KIND=\w+ SEED=[0-9]+|cargo run -qp rondo-iofaults .*" "$kept" | sort -u || echo "$*"
    } | sed '2,$s/^/    /' | tee -a "$logs/failures"
}

# Runs the tests that match the filters one at a time, in random order, each time with another seed.
tests() {
    local program=$1 settings all order runs=0 first
    read -ra settings <<<"$2"
    shift 2
    list() { "$(grep -m 1 "/out/$program-" <<<"$executables")" --list "$@" | sed -n 's/: test$//p' | sort; }
    mapfile -t all < <(comm -23 <(list "$@") <(list --ignored --skip ::long_))
    if ((${#all[@]} == 0)); then
        covered="no test of $program matches $*"
        echo "FAILED in $name: $covered" >>"$logs/failures"
        ((++failures))
        return
    fi
    mapfile -t order < <(shuf -e "${all[@]}")
    while ((runs == 0 || SECONDS < suite_ends)); do
        # A test takes up to some thousand seeds from its first one on.
        first=$((seed + runs * 10000))
        local test=${order[runs++ % ${#all[@]}]}
        echo "$name $test $first" >>"$logs/tests"
        attempt "${settings[@]}" RONDO_TEST_SEED=$first PROPTEST_RNG_SEED=$first \
            "${cargo_test[@]}" -- --include-ignored --exact "$test"
    done
    covered="$runs runs of $((runs < ${#all[@]} ? runs : ${#all[@]})) of ${#all[@]} tests"
}

file_calls() {
    attempt "$programs/rondo-iofaults" --bin "$programs/rondo" --seed "$seed" --minutes "$((seconds * 100 / 60))e-2"
    covered=$(grep . "$log" | tail -n 1 | cut -d ';' -f 1)
}

simulations() {
    attempt "$programs/rondo-sim" --seconds "$seconds" "$1" "$seed.."
    covered=$(tail -n 1 "$log")
}

# Gives a suite its percentage of the budget. What earlier suites took beyond theirs is taken from all later ones.
suite() {
    local name=$1 percent=$2 began=$SECONDS before=$failures verdict=ok covered
    local seconds=$((ends > began ? (ends - began) * percent / percent_left : 0))
    local suite_ends=$((began + seconds))
    percent_left=$((percent_left - percent))
    "${@:3}"
    ((failures == before)) || verdict=FAILED
    printf '%-12s %-6s %5d s  %s\n' "$name" $verdict $((SECONDS - began)) "$covered"
}

# `timeout` takes its command out of reach of Ctrl-C.
trap 'jobs -p | xargs -r kill; exit 130' INT TERM
executables=$("${cargo_test[@]}" --no-run --message-format json-render-diagnostics |
    sed -n 's/.*"executable":"\([^"]*\)".*/\1/p') || exit
rm -rf "$logs" && mkdir -p "$logs" || exit
echo "The build took $SECONDS s. The budget of $minutes min begins now, with SEED=$seed."
ends=$((SECONDS + minutes * 60)) percent_left=100 failures=0
# A single test grows with the budget, up to tenfold, so that it fits into the share of its suite.
size=$((minutes < 90 ? 1 + minutes / 10 : 10))

suite ring 2 tests ring "PROPTEST_CASES=$((100 * size))" invariants:: moves:: topology::sequences::
suite engine 3 tests engine "$full_load RONDO_MODEL_CASES=$((12 * size))"
suite versions 2 tests versions "RONDO_MODEL_CASES=$((12 * size))"
suite storage 3 tests storage "$full_load RONDO_MODEL_CASES=$((12 * size))"
suite gossip 5 tests gossip "RONDO_GOSSIP_SEEDS=$((40 * size))" simulation:: a_value_has_one_successor_and_a_calm_network_decides
suite kills 5 tests faults "$full_load" faults::kill::
suite clusters 15 tests faults "$full_load RONDO_CLUSTER_SECONDS=$((2 * size))" faults::cluster::
suite faults 3 tests faults "$full_load" --skip faults::kill:: --skip faults::cluster::
suite system 6 tests system "$full_load"
suite smoke 1 tests smoke "$full_load"
suite scenes 10 tests sim "RONDO_SIM_SEEDS=$((4 * size))" seeds::
suite file-calls 15 file_calls
suite advice 5 simulations advice
suite simulations 25 simulations all

echo "$logs/tests lists each test that ran, with its seed."
((failures == 0)) || { cat "$logs/failures"; exit 1; }
