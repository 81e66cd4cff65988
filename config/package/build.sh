#!/bin/sh
# build.sh BINARY FOLDER: writes an archive and a Debian package of this binary to the folder (docs/start/install.md).
set -eu
[ $# = 2 ] || { echo "usage: $0 BINARY FOLDER" >&2; exit 2; }
[ -f "$1" ] && [ -x "$1" ] || { echo "$0: $1 is no program" >&2; exit 1; }
umask 022
here=$(cd "$(dirname "$0")" && pwd)
binary=$(cd "$(dirname "$1")" && pwd)/$(basename "$1")
version=$("$binary" --version | sed -n 's/^rondo \([^ ]*\).*/\1/p')
[ -n "$version" ] || { echo "$0: $1 is not rondo" >&2; exit 1; }
mkdir -p "$2"
folder=$(cd "$2" && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

# Writes stdin to a file in a folder that may not exist.
put() { mkdir -p "$(dirname "$1")" && cat >"$1"; }

# What both have, as it lies below /usr or /usr/local.
tree=rondo-$version-$(uname -s | tr '[:upper:]' '[:lower:]')-$(uname -m)
put "$tree/bin/rondo" <"$binary"
chmod 755 "$tree/bin/rondo"
"$binary" man "$tree/share/man/man1" 2>/dev/null
gzip -9n "$tree"/share/man/man1/*.1
for pair in bash:bash-completion/completions/rondo zsh:zsh/site-functions/_rondo fish:fish/vendor_completions.d/rondo.fish; do
    "$binary" completions "${pair%%:*}" >completions
    put "$tree/share/${pair#*:}" <completions
done
put "$tree/share/doc/rondo/copyright" <"$here/../../LICENSE"
gzip -9n <"$here/../../CHANGELOG.md" >"$tree/share/doc/rondo/changelog.gz"
sed 's|^# data_dir = .*|data_dir = "/var/lib/rondo"|' "$here/../rondo.toml" | put "$tree/share/rondo/rondo.toml"
cp "$here/../prometheus/alerts.yaml" "$here/../prometheus/dashboard.json" "$tree/share/rondo"
sed 's|/usr/bin/|/usr/local/bin/|' "$here/rondo.service" | put "$tree/lib/systemd/system/rondo.service"
chmod -R a+rX "$tree"

# Only the files: an entry for a folder would change the owner and the mode of /usr/local/bin.
find "$tree" -type f | sort | tar -czf "$folder/$tree.tar.gz" --owner=0 --group=0 --numeric-owner -T -
echo "$folder/$tree.tar.gz"

command -v dpkg-shlibdeps >/dev/null || { echo "no Debian package: dpkg-dev is not installed" >&2; exit 0; }
mkdir -p deb/DEBIAN deb/etc/rondo
mv "$tree" deb/usr
mv deb/usr/share/zsh/site-functions deb/usr/share/zsh/vendor-completions
cat "$here/rondo.service" >deb/usr/lib/systemd/system/rondo.service
install -m 755 "$here"/debian/* deb/DEBIAN
(cd deb && find usr -type f | sort | xargs md5sum >DEBIAN/md5sums)
# dpkg-shlibdeps works only in the sources of a package.
put debian/control </dev/null
libraries=$(dpkg-shlibdeps -O deb/usr/bin/rondo)
architecture=$(dpkg --print-architecture)
cat >deb/DEBIAN/control <<END
Package: rondo
Version: $version
Architecture: $architecture
Maintainer: ${DEBFULLNAME:-Rondo} <${DEBEMAIL:-root@localhost}>
Installed-Size: $(du -sk deb | cut -f 1)
Depends: ${libraries#*=}, passwd
Section: database
Priority: optional
Description: replicated key-value store in the style of Dynamo
 The server, its command line and its console in one program.
END
dpkg-deb -Zgzip --root-owner-group --build deb "$folder/rondo_${version}_$architecture.deb" >/dev/null
echo "$folder/rondo_${version}_$architecture.deb"
