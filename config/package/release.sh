#!/bin/sh
# release.sh FOLDER [BINARY]: writes the files of a release to FOLDER/VERSION, and uploads nothing (CONTRIBUTING.md).
# The variable IMAGE names the image.
set -eu
[ $# = 1 ] || [ $# = 2 ] || { echo "usage: $0 FOLDER [BINARY]" >&2; exit 2; }
fail() { echo "$0: $1" >&2; exit 1; }
here=$(cd "$(dirname "$0")" && pwd)
root=$here/../..
binary=${2-}
version=$(sed -n 's/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
image=${IMAGE:-rondo:$version}

for program in docker dpkg-shlibdeps helm npm python3 sha256sum tsc; do
    command -v $program >/dev/null || fail "$program is not installed"
done
if [ -n "$binary" ]; then
    [ "$("$(realpath "$binary")" --version | cut -d ' ' -f 1,2)" = "rondo $version" ] || fail "$binary is not rondo $version"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
files=$work/files

# The quick steps come first, so that their errors do not wait for the compiler.
helm package --destination "$files" "$root/config/helm/rondo"
python3 -m venv "$work/python"
"$work/python/bin/pip" install --quiet build
"$work/python/bin/python" -m build --outdir "$files" "$root/node/client/python"
# A copy without `dist` keeps the output of earlier builds out of the package.
mkdir "$work/typescript"
(cd "$root/node/client/typescript" && cp -R package.json tsconfig.json src "$root/LICENSE" "$work/typescript")
(cd "$work/typescript" && npm pack --offline --pack-destination "$files")
[ -f "$files/rondo-$version.tgz" ] || fail "the version of the chart is not $version"
[ -f "$files/rondo_client-$version.tar.gz" ] || fail "the version of the Python client is not $version"
[ -f "$files/rondo-client-$version.tgz" ] || fail "the version of the TypeScript client is not $version"

PGO=${PGO:-yes} "$here/image.sh" "$image" "$binary"
archive=$files/rondo-$version-image-$(uname -m).tar
docker save "$image" >"$archive"
gzip -n "$archive"

# The packages get the image's binary, so they do not depend on the C library of the machine that builds them.
container=$(docker create "$image")
docker cp "$container:/usr/local/bin/rondo" "$work/rondo"
docker rm --volumes "$container" >/dev/null
"$here/build.sh" "$work/rondo" "$files" >/dev/null

(cd "$files" && sha256sum -- * >../SHA256SUMS && mv ../SHA256SUMS .)
mkdir -p "$1"
rm -rf "${1:?}/${version:?}"
mv "$files" "$1/$version"
printf '%s\n' "$1/$version"/*
