//! The image under test, built from the `Dockerfile` without a registry. Its two base images consist of files of this
//! machine. One has a shell, and in the place of bash a script that copies the binary that is already built.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use rondo_tests::{binary, workspace};

use super::engine::{docker, output_of, try_docker};

const IMAGE: &str = "rondo-test";
const TOOLS: &str = "rondo-test-tools";
const RUNTIME: &str = "rondo-test-runtime";
const PROGRAMS: [&str; 6] = ["sh", "mkdir", "cp", "chmod", "chown", "cat"];

/// The script in the place of bash. It accepts only the command in the Dockerfile.
const BUILD: &str = r#"#!/bin/sh
set -eu
[ "$*" = config/package/optimise.sh ] || { echo "bash $*" >&2; exit 1; }
for needed in "$1" Cargo.lock tests/Cargo.toml config/rondo.toml node/cli/fixtures/packages.jsonl node/src/main.rs; do
    [ -f "$needed" ] || { echo "$needed is not in the build's context" >&2; exit 1; }
done
[ ! -e target ] || { echo "what was built before is in the build's context" >&2; exit 1; }
mkdir -p target/dist
cp /rondo target/dist/rondo
"#;

/// Builds the image once, and returns its name.
#[track_caller]
pub(crate) fn image() -> &'static str {
    static BUILT: OnceLock<()> = OnceLock::new();
    BUILT.get_or_init(|| {
        tools();
        import(RUNTIME, |root| copy_libraries(binary(), root));
        let (builder, runtime) = (format!("BUILDER={TOOLS}"), format!("RUNTIME={RUNTIME}"));
        let context = workspace();
        let arguments = ["build", "--quiet", "--force-rm", "--tag", IMAGE, "--build-arg", &builder];
        replace(IMAGE, || {
            docker(&[&arguments[..], &["--build-arg", &runtime, &context.to_string_lossy()]].concat());
        });
    });
    IMAGE
}

/// Builds an image with a shell once, and returns its name.
#[track_caller]
pub(crate) fn tools() -> String {
    static BUILT: OnceLock<()> = OnceLock::new();
    BUILT.get_or_init(|| {
        import(TOOLS, |root| {
            for program in PROGRAMS {
                let path = found(program);
                fs::copy(&path, root.join("bin").join(program)).unwrap();
                copy_libraries(&path, root);
            }
            fs::copy(binary(), root.join("rondo")).unwrap();
            let bash = root.join("bin/bash");
            fs::write(&bash, BUILD).unwrap();
            fs::set_permissions(&bash, PermissionsExt::from_mode(0o755)).unwrap();
        });
    });
    TOOLS.into()
}

/// Creates an image from the files that `fill` puts into a directory.
fn import(name: &str, fill: impl FnOnce(&Path)) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().join("root");
    for path in ["bin", "tmp"] {
        fs::create_dir_all(root.join(path)).unwrap();
    }
    fill(&root);
    let archive = directory.path().join("root.tar");
    // A temporary directory is readable only by its replica, but every user must be able to read a root directory.
    fs::set_permissions(&root, PermissionsExt::from_mode(0o755)).unwrap();
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--create", "--file"]).arg(&archive).arg("--directory").arg(&root).arg(".");
    output_of(tar.output().unwrap()).unwrap();
    replace(name, || {
        docker(&["import", "--change", "ENV PATH=/bin", &archive.to_string_lossy(), name]);
    });
}

/// Makes an image, and removes what is left without a name: the previous image and the stages of the build (Q4).
fn replace(name: &str, make: impl FnOnce()) {
    let nameless = || try_docker(["images", "--quiet", "--no-trunc", "--filter", "dangling=true"]).unwrap_or_default();
    let before = nameless();
    make();
    let after = nameless();
    for image in after.lines().filter(|image| !before.contains(*image)) {
        // The image may be in use by another run of the tests, or be a part of the new image.
        if let Err(why) = try_docker(["rmi", image]) {
            println!("{name}: cannot remove {image}: {why}");
        }
    }
}

fn found(program: &str) -> PathBuf {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all: Vec<PathBuf> = std::env::split_paths(&path).map(|directory| directory.join(program)).collect();
    let first = all.iter().find(|path| path.is_file()).unwrap_or_else(|| panic!("{program} is not installed"));
    fs::canonicalize(first).unwrap()
}

/// Copies the shared libraries of a program to the same paths below `root`.
fn copy_libraries(program: &Path, root: &Path) {
    let listed = output_of(Command::new("ldd").arg(program).output().unwrap()).unwrap();
    let paths = listed.lines().filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')));
    for path in paths {
        let to = root.join(path.trim_start_matches('/'));
        fs::create_dir_all(to.parent().unwrap()).unwrap();
        // This follows links.
        fs::copy(path, to).unwrap();
    }
}
