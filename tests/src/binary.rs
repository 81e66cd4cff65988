//! Finds the `rondo` binary under test, and builds it when it is out of date.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::SystemTime;

/// Environment variable with the path of another binary to test. The tests then build nothing.
const OVERRIDE: &str = "RONDO_TEST_BINARY";

/// The root of the repository.
pub fn workspace() -> PathBuf {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().expect("the tests are a directory of the workspace").into()
}

/// The `rondo` binary of this build's profile. Builds it if it is missing or older than its sources. Cargo's own lock
/// keeps concurrent test processes from building at the same time.
pub fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| std::env::var_os(OVERRIDE).map_or_else(built, PathBuf::from))
}

fn built() -> PathBuf {
    let test = std::env::current_exe().expect("a running program has a path");
    // <target>/<profile>/build/<package>/<hash>/out/<test>
    let profile = test.ancestors().nth(5).expect("test binaries are inside the directory of their profile");
    let binary = profile.join(format!("rondo{}", std::env::consts::EXE_SUFFIX));
    if is_stale(&binary) {
        build(profile);
    }
    assert!(binary.exists(), "cargo did not build {}", binary.display());
    binary
}

fn build(directory: &Path) {
    let target = directory.parent().expect("the profile directory is inside the target directory");
    let name = directory.file_name().and_then(|name| name.to_str()).expect("profile names are UTF-8");
    let profile = if name == "debug" { "test" } else { name };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut command = Command::new(cargo);
    command.args(["build", "--quiet", "--workspace", "--bin", "rondo", "--profile", profile]);
    command.current_dir(workspace()).env("CARGO_TARGET_DIR", target);
    // Cargo has described the package of this test in these variables. The build script of `ring` depends on them, so with
    // them this build would compile that library and all its users again, and so would the next `cargo test`.
    let is_of_test = |name: &str| ["CARGO_MANIFEST_", "CARGO_PKG_", "OUT_DIR"].iter().any(|it| name.starts_with(it));
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_of_test)) {
        command.env_remove(name);
    }
    let status = command.status().expect("cargo runs the tests, so it can be started");
    assert!(status.success(), "the binary under test does not build");
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::metadata(path).and_then(|metadata| metadata.modified()).ok()
}

fn is_stale(binary: &Path) -> bool {
    const FOLDERS: [&str; 7] = ["ring", "storage", "gossip", "coordinator", "antientropy", "config", "node"];
    let sources = FOLDERS.iter().filter_map(|name| newest_in(&workspace().join(name)));
    sources.chain(modified(&workspace().join("Cargo.lock"))).max() > modified(binary)
}

fn newest_in(directory: &Path) -> Option<SystemTime> {
    const NO_SOURCES: [&str; 8] = ["tests", "tests.rs", "examples", "fixtures", "python", "helm", "k8s", "prometheus"];
    let entries = fs::read_dir(directory).ok()?.flatten().map(|entry| entry.path());
    let sources = entries.filter(|path| !NO_SOURCES.iter().any(|name| path.ends_with(name)));
    sources.filter_map(|path| if path.is_dir() { newest_in(&path) } else { modified(&path) }).max()
}
