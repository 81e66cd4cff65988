#!/usr/bin/env bash
# Creates clients for Python and Go from /openapi.json with two generators, and runs them against three nodes.
#   BINARY=path  a binary to use instead of a release build
set -euo pipefail
cd "$(dirname "$0")/../.."

target=${CARGO_TARGET_DIR:-target}
venv=$target/clients
if ! "$venv/bin/openapi-python-client" --version >/dev/null 2>&1; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement tests/clients/requirements.txt
fi
. tests/three-nodes.sh

# The generator runs too briefly to gain from the optimising compiler of its Java runtime.
export JAVA_TOOL_OPTIONS=-XX:TieredStopAtLevel=1
made=$logs/made
url=http://127.0.0.1:$port
curl --silent --fail --output "$logs/openapi.json" "$url/openapi.json"
"$venv/bin/openapi-python-client" generate --path "$logs/openapi.json" --output-path "$made" >"$logs/generated" 2>&1
PYTHONPATH=$made "$venv/bin/python" tests/clients/openapi_python_client.py "$url"
"$venv/bin/openapi-generator-cli" generate --generator-name python --input-spec "$logs/openapi.json" \
    --output "$made-too" --package-name rondo_generated >"$logs/generated" 2>&1
PYTHONPATH=$made-too "$venv/bin/python" tests/clients/openapi_generator.py "$url"

# The Go client is made by the command that the manual prints.
generate=$(sed -n '/^    openapi-generator-cli generate --generator-name go /,/^$/p' docs/clients/overview.md)
programs=$(cd "$venv/bin" && pwd)
(cd "$logs" && PATH=$programs:$PATH sh -ec "$generate" >generated 2>&1)
cp tests/clients/openapi_generator_test.go "$logs/rondo"
cp -R node/client/go "$logs/rondo/failover"
cd "$logs/rondo"
go mod edit -require rondo/failover@v0.0.0 -replace rondo/failover=./failover
NODE_URL=$url CGO_ENABLED=0 GOPROXY=off go test -count=1 -vet=off .
