//! `config/package/optimise.sh` always ends with a binary, and says which kind it is. The compiler's tools are stand-ins.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use rondo_tests::{binary, command, heavy, own_ports, workspace};

/// Each fails if `FAILS` names its step. The program that `cargo` hands out is the real one, with shorter loads.
const STAND_INS: [(&str, &str); 5] = [
    ("rustc", r#"if [ "$1" = --print ]; then echo "$0/lib"; else echo "LLVM version: 22.1.2"; fi"#),
    (
        "llvm-profdata",
        r#"[ "$1" != "$FAILS" ] || exit 1
        if [ "$1" = --version ]; then echo "LLVM version 22.1.2"; else mkdir -p "$4"; echo counts >"$3"; fi"#,
    ),
    (
        "cargo",
        r#"case $CARGO_ENCODED_RUSTFLAGS in *"-Cprofile-$FAILS="*) exit 1;; esac
        for folder; do :; done
        mkdir -p "$folder/dist"
        cp "${0%/*}/shortened" "$folder/dist/rondo"
        echo "$CARGO_ENCODED_RUSTFLAGS" >"$folder/dist/flags""#,
    ),
    (
        "shortened",
        r#"[ "$1" != "$FAILS" ] || exit 1
        for word; do
            shift
            case $before in --requests | --keys) word=40;; esac
            before=$word
            set -- "$@" "$word"
        done
        exec "$BINARY" "$@""#,
    ),
    ("seq", "echo 1 2"),
];

/// Runs the script while this step fails. Returns what it said, and the flags of the binary that it left.
fn optimise(fails: &str, base_port: u16) -> (String, String) {
    let directory = tempfile::tempdir().unwrap();
    for (name, script) in STAND_INS {
        let file = directory.path().join(name);
        fs::write(&file, format!("#!/bin/sh\n{script}\n")).unwrap();
        fs::set_permissions(file, fs::Permissions::from_mode(0o755)).unwrap();
    }
    let target = directory.path().join("target");
    let mut shell = command(Path::new("bash"));
    shell.arg(workspace().join("config/package/optimise.sh"));
    shell.env("PATH", format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap()));
    shell.env("CARGO_TARGET_DIR", &target).env("BINARY", binary()).env("BASE_PORT", base_port.to_string());
    shell.env("FAILS", fails).env_remove("RUSTFLAGS");
    // A user's own settings would make the cluster refuse the training.
    let output = shell.env("RONDO_REQUIRE_TOKENS", "true").output().unwrap();
    let log = fs::read_to_string(target.join("optimise/log")).unwrap_or_default();
    let said = format!("{}{log}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && target.join("dist/rondo").exists(), "{fails}: {said}");
    (said, fs::read_to_string(target.join("dist/flags")).unwrap())
}

#[test]
fn the_training_gives_a_profile_whatever_the_settings_of_the_shell() {
    heavy();
    let (said, flags) = optimise("nothing", own_ports());
    assert!(said.contains("optimised with a profile") && flags.starts_with("-Cprofile-use="), "{said}\n{flags}");
}

#[test]
fn a_step_that_fails_leaves_the_plain_build_and_is_named() {
    for (step, cause) in [("--version", "llvm-profdata 22"), ("generate", "could not be built"), ("dev", "training")] {
        // No cluster starts in these cases.
        let (said, flags) = optimise(step, 1_060);
        assert!(said.contains("the plain build") && said.contains(cause), "{step}: {said}");
        assert_eq!(flags.trim(), "");
    }
}
