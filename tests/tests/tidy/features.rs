//! Checks that the tests of one crate need no other build of a library than the tests of all (`tests/features`).

use std::collections::BTreeSet;
use std::process::Command;

use rondo_tests::workspace;

use super::files::{Files, Kind};
use super::is_tidy;

/// Lists the libraries that the tests of these packages build, each with its version and its features.
fn libraries(packages: &str) -> BTreeSet<String> {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.args(["tree", "--locked", "--prefix", "none", "--format", "{p} [{f}]"]).args(packages.split(' '));
    let output = cargo.current_dir(workspace()).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap();
    let is_library = |line: &&str| !line.is_empty() && !line.starts_with("rondo-");
    lines.lines().filter(is_library).map(|line| line.trim_end_matches(" (*)").into()).collect()
}

#[test]
fn one_crate_asks_for_every_library_and_feature() {
    let (shared, all) = (libraries("--package rondo-features"), libraries("--workspace"));
    assert!(shared.iter().any(|library| library.starts_with("tokio v") && library.contains("test-util")), "{shared:?}");
    // The benchmarks have no tests, so their own libraries are not built. The features that they ask of others count.
    let tested = libraries("--workspace --exclude rondo-bench");
    let missing = tested.difference(&shared).map(|library| format!("tests/features/Cargo.toml lacks {library}"));
    let poorer = shared.difference(&all).map(|library| format!("another crate asks for more than {library}"));
    is_tidy(&missing.chain(poorer).collect::<Vec<_>>());
}

#[test]
fn the_tests_of_every_crate_depend_on_it() {
    let all = Files::of_repository();
    let has_tests = |folder: &str| {
        let is_its = |path: &str| ["src", "tests"].iter().any(|part| path.starts_with(&format!("{folder}{part}/")));
        all.of(Kind::Rust).any(|(path, text)| is_its(path) && text.contains("#[test]"))
    };
    let tested = all.of(Kind::Manifest).filter(|(path, _)| has_tests(path.trim_end_matches("Cargo.toml")));
    let without = tested.filter(|(_, manifest)| !manifest.contains("rondo-features.workspace = true"));
    is_tidy(&without.map(|(path, _)| format!("{path} needs the dev-dependency rondo-features")).collect::<Vec<_>>());
}
