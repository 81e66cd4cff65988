//! The binary starts. Because of this test, `cargo test` builds the binary together with the tests, and the black-box tests
//! find it ready (`tests/src/binary.rs`).

use std::process::Command;

#[test]
fn the_binary_names_its_version() {
    let output = Command::new(env!("CARGO_BIN_EXE_rondo")).arg("--version").output().expect("the binary starts");
    let version = String::from_utf8(output.stdout).expect("a version is text");
    assert!(version.starts_with(concat!("rondo ", env!("CARGO_PKG_VERSION"))), "{version}");
    assert_eq!(version.trim_end(), concat!("rondo ", env!("VERSION_WITH_COMMIT")));
}
