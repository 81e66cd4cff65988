//! Each shell can read its completions.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::process::Command;

fn is_read_by(shell: &str) {
    let script = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&script, rondo_tests::rondo(["completions", shell]).run().expect(0).stdout).unwrap();
    assert!(Command::new(shell).arg("-n").arg(script.path()).status().unwrap().success());
}

#[test]
#[cfg_attr(not(has = "bash"), ignore = "needs bash")]
fn bash() {
    is_read_by("bash");
}

#[test]
#[cfg_attr(not(has = "zsh"), ignore = "needs zsh")]
fn zsh() {
    is_read_by("zsh");
}

#[test]
#[cfg_attr(not(has = "fish"), ignore = "needs fish")]
fn fish() {
    is_read_by("fish");
}
