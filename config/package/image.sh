#!/bin/sh
# image.sh NAME [BINARY]: builds the container image from the sources, or from this binary (docs/guides/docker.md).
# The variables BUILDER, RUNTIME and PGO are passed to the Dockerfile.
set -eu
[ $# = 1 ] || [ $# = 2 ] || { echo "usage: $0 NAME [BINARY]" >&2; exit 2; }
name=$1
binary=${2-}
root=$(cd "$(dirname "$0")/../.." && pwd)

if [ -z "$binary" ]; then
    commit=$(git -C "$root" rev-parse HEAD 2>/dev/null || true)
    exec docker build --tag "$name" --build-arg BUILDER --build-arg RUNTIME \
        --build-arg "PGO=${PGO:-no}" --build-arg "BUILD_COMMIT=$commit" "$root"
fi

[ -f "$binary" ] || { echo "$0: $binary is not a file" >&2; exit 1; }
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
install -d -m 755 "$context/image" "$context/image/empty"
install -m 755 "$binary" "$context/image/rondo"
# The build stage is replaced, because Docker's legacy builder also runs the stages that nothing uses.
{
    grep '^ARG RUNTIME=' "$root/Dockerfile"
    echo 'FROM scratch AS build'
    echo 'COPY image /image'
    sed -n '/^FROM ${RUNTIME}/,$p' "$root/Dockerfile"
} >"$context/Dockerfile"
docker build --iidfile "$context/id" --build-arg RUNTIME "$context"

# Only an image that starts gets the name.
image=$(cat "$context/id")
if ! docker run --rm --network none "$image" --version | grep '^rondo '; then
    echo "$0: $binary does not run in the image, or is not rondo. If it needs a newer C library, set RUNTIME" >&2
    exit 1
fi
docker tag "$image" "$name"
