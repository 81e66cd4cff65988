#!/usr/bin/env bash
# Checks the types of the package, packs it, installs it from its file, and tests that against three nodes.
# Needs Node 20, npm, tsc and Chromium. Arguments are the files of the tests to run.
# If RONDO_NEWEST_NODE names another Node program, all tests but the browser's also run with that.
set -euo pipefail
cd "$(dirname "$0")/../../../.."

[ -n "${RONDO_TEST_BINARY:-}" ] || cargo build --quiet
BINARY=$(realpath "${RONDO_TEST_BINARY:-${CARGO_TARGET_DIR:-target}/debug/rondo}")
NODE_SETTINGS=(RONDO_CORS_ORIGINS='*' RONDO_PARTITIONS=16)
# On a busy machine, a timeout of a node would cause retries that the tests count.
NODE_SETTINGS+=(RONDO_{PEER_TIMEOUT_MIN,LIMITS__TIMEOUT_DEFAULT,GOSSIP__SUSPICION_{MIN,MAX},STORAGE__STALL_LIMIT}_MS=60000)
newest_node=${RONDO_NEWEST_NODE:-}
unset "${!RONDO_@}"

root=$PWD
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

export npm_config_cache=$work/npm npm_config_offline=true npm_config_loglevel=error npm_config_update_notifier=false
cp -R node/client/typescript "$work/package"
cp -R node/client/typescript/tests "$work/app"
cd "$work/package"
npm pack --foreground-scripts --pack-destination "$work" >&2
cd "$work/app"
echo '{"type": "module"}' >package.json
npm install --no-audit --no-fund "$work"/rondo-client-*.tgz
tsc --noEmit --strict --target es2022 --module node16 types.ts releases.ts
"$BINARY" cert server,127.0.0.1 >/dev/null

# Runs these test files with this Node program. Each run gets a new cluster, because the tests expect empty buckets.
run_tests() (
    program=$1
    shift
    cd "$root"
    . tests/three-nodes.sh

    cd "$work/app"
    export ENDPOINTS=http://127.0.0.1:$port,http://127.0.0.1:$((port + 10)) MANUAL=$root/docs/clients/typescript.md
    export NODE_EXTRA_CA_CERTS=$PWD/certs/ca.pem
    "$program" --test --test-timeout=300000 --test-reporter=spec "$@"
)

[ $# -gt 0 ] || set -- *.test.js
run_tests node "$@"

node_tests=()
for file in "$@"; do
    [ "$file" = browser.test.js ] || node_tests+=("$file")
done
if [ -n "$newest_node" ] && [ ${#node_tests[@]} -gt 0 ]; then
    run_tests "$newest_node" "${node_tests[@]}"
fi
