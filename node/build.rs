//! Finds the commit for `rondo --version`. No crate depends on this one, so a commit rebuilds nothing else.

use std::path::Path;
use std::process::Command;

/// Names the commit where the sources do not, as in a Docker build. A node would take a name with `RONDO_` for a setting.
const VARIABLE: &str = "BUILD_COMMIT";
/// `git archive` writes the commit into this file.
const ARCHIVED: &str = "commit.txt";

fn main() {
    println!("cargo::rerun-if-env-changed={VARIABLE}");
    println!("cargo::rerun-if-changed={ARCHIVED}");
    let given = std::env::var(VARIABLE).ok().filter(|text| !text.is_empty());
    let given =
        given.map(|text| short(&text).unwrap_or_else(|| panic!("{VARIABLE}={text}: 7 or more hex digits are needed")));
    let commit = given.or_else(|| short(&std::fs::read_to_string(ARCHIVED).ok()?)).or_else(checked_out);
    let commit = commit.map(|commit| format!(" ({commit})")).unwrap_or_default();
    println!("cargo::rustc-env=VERSION_WITH_COMMIT={}{commit}", env!("CARGO_PKG_VERSION"));
}

/// The commit of this checkout. That of another repository, into which the sources were copied, does not count.
fn checked_out() -> Option<String> {
    if !Path::new("../.git").exists() {
        return None;
    }
    let branch = git(&["symbolic-ref", "HEAD"]);
    for name in ["HEAD", "logs/HEAD", "reftable"].into_iter().chain(branch.as_deref()) {
        // Cargo would build every time for a file that is missing.
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    short(&git(&["rev-parse", "HEAD"])?)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().into())
}

fn short(commit: &str) -> Option<String> {
    let commit = commit.trim();
    commit.get(..7).filter(|_| commit.bytes().all(|byte| byte.is_ascii_hexdigit())).map(Into::into)
}
