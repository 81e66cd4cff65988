//! What `make package` builds works outside the checkout, and systemd accepts its unit.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::Path;

use rondo_tests::{binary, command, heavy, workspace};

const SCRIPT: &str = r#"
"$1" "$2" .
mkdir archive && tar -xzf rondo-*.tar.gz -C archive --strip-components=1
install_into() {
    mkdir -p $1/var/lib/dpkg
    dpkg --root="$PWD/$1" --log=/dev/null --force-depends,script-chrootless,not-root,bad-path --install $2 </dev/null
}
install_into debian rondo_*.deb
for tree in archive debian/usr; do
    cmp "$2" $tree/bin/rondo
    ls $tree/share/man/man1/rondo-server.1.gz $tree/share/bash-completion/completions/rondo $tree/share/zsh/*/_rondo
    sed -E "s|=/usr(/local)?/bin/|=$PWD/$tree/bin/|" $tree/lib/systemd/system/rondo.service > rondo.service
    systemd-analyze verify --man=no "$PWD/rondo.service"
    systemd-analyze security --offline=true --threshold=20 "$PWD/rondo.service" > /dev/null
done
cmp archive/share/rondo/rondo.toml debian/etc/rondo/rondo.toml
cat settings debian/etc/rondo/rondo.toml > rondo.toml
# Release 0.2.0 has another template, as a conffile. The upgrade asks nothing, and keeps the operator's file.
mkdir -p -m 755 old/DEBIAN old/etc/rondo
dpkg-deb --field rondo_*.deb | sed 's/^Version:.*/Version: 0.2.0/' > old/DEBIAN/control
echo /etc/rondo/rondo.toml > old/DEBIAN/conffiles
echo '# old' > old/etc/rondo/rondo.toml
dpkg-deb --build old old.deb
install_into upgraded old.deb
cp rondo.toml upgraded/etc/rondo
install_into upgraded rondo_*.deb
cmp rondo.toml upgraded/etc/rondo/rondo.toml
debian/usr/bin/rondo config show --config rondo.toml
"#;

#[test]
#[cfg_attr(not(all(has = "dpkg-shlibdeps", has = "systemd-analyze")), ignore = "needs dpkg-dev and systemd-analyze")]
fn both_packages_are_complete_and_take_the_settings_of_the_guide() {
    heavy();
    let directory = tempfile::tempdir().unwrap();
    let guide = fs::read_to_string(workspace().join("docs/guides/production.md")).unwrap();
    let settings = guide.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    fs::write(directory.path().join("settings"), settings).unwrap();
    let mut shell = command(Path::new("sh"));
    shell.args(["-ec", SCRIPT, "sh"]).arg(workspace().join("config/package/build.sh")).arg(binary());
    // The best compression of an unoptimised binary takes half a minute.
    shell.env("DPKG_DEB_COMPRESSOR_LEVEL", "1");
    let output = shell.current_dir(&directory).output().unwrap();
    let shown = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{shown}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(shown.contains("/var/lib/rondo") && shown.contains("n3:7701"), "{shown}");
}
