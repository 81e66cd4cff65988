//! The page of Dynamo experiments works as it is written.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rondo_tests::{Child, admit, binary, command, eventually, holds, own_ports, scratch_directory, workspace};
use rustix::process::Signal;

const SOON: Duration = Duration::from_secs(180);
/// The number of clusters that the page starts. Each has a test.
const CLUSTERS: usize = 5;

/// Gives `rondo dev` the test's ports. `xargs` cannot call a shell function, so this is a program.
const WRAPPER: &str = r#"#!/bin/sh
if [ "$1" = dev ]; then set -- "$@" --base-port "$BASE_PORT"; fi
exec "$BINARY" "$@"
"#;

/// Returns each command for the first terminal, with the script that the second terminal runs against that cluster.
fn experiments(page: &str) -> Vec<(&str, String)> {
    let mut blocks: Vec<&str> = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let helpers = blocks.remove(1);
    let mut experiments: Vec<(&str, String)> = Vec::new();
    for block in blocks {
        if block.lines().count() == 1 && block.contains("rondo dev") {
            experiments.push((block, helpers.into()));
        } else {
            experiments.last_mut().unwrap().1 += block;
        }
    }
    experiments
}

/// Replaces each comment by a line that prints it. So the output of a command is followed by what the page expects of it.
fn with_expectations(script: &str) -> String {
    let line = |line: &str| match line.strip_prefix("# ") {
        Some(expected) => format!("cat <<'END'\n\nEXPECT {expected}\nEND\n"),
        None => format!("echo; echo RUN; {line} || echo FAILED\n"),
    };
    script.lines().map(line).collect()
}

/// Checks that each command has printed what its comments say, and has failed only if they show an error.
fn check(transcript: &str) {
    let words = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
    for step in transcript.split("\nRUN\n") {
        let mut parts = step.split("\nEXPECT ").map(words);
        let (output, expected) = (parts.next().unwrap(), parts.collect::<Vec<_>>());
        let shows_error = |comment: &String| {
            ["Not enough replicas", "concurrent versions", "needs 4"].iter().any(|it| comment.contains(it))
        };
        assert_eq!(output.ends_with("FAILED"), expected.iter().any(shows_error), "{step}\n\nin\n{transcript}");
        expected.iter().flat_map(|comment| comment.split('…')).fold(output.as_str(), |rest, part| {
            rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing in\n{step}\n\nin\n{transcript}")).1
        });
    }
}

fn run(number: usize) {
    admit();
    let (directory, base) = (tempfile::tempdir_in(scratch_directory()).unwrap(), own_ports());
    let file = |name: &str| directory.path().join(name);
    let page = fs::read_to_string(workspace().join("docs/start/experiments.md")).unwrap();
    let page = page.replace("/tmp/", &format!("{}/", directory.path().display()));
    let page = (0..3).fold(page, |page, node| page.replace(&format!(":77{node}0"), &format!(":{}", base + 10 * node)));
    let experiments = experiments(&page);
    assert_eq!(experiments.len(), CLUSTERS);
    let (start, script) = &experiments[number];

    fs::write(file("rondo"), WRAPPER).unwrap();
    fs::set_permissions(file("rondo"), fs::Permissions::from_mode(0o755)).unwrap();
    let terminal = |script: &str, log: &str| {
        let mut bash = command(Path::new("bash"));
        bash.args(["-c", script]).env("BINARY", binary()).env("BASE_PORT", base.to_string());
        bash.env("PATH", format!("{}:{}", directory.path().display(), std::env::var("PATH").unwrap()));
        bash.env("RONDO_ENDPOINT", format!("http://127.0.0.1:{base}"));
        Child::spawn(bash, &file(log))
    };
    let mut dev = terminal(&format!("exec env {start}"), "dev.log");
    eventually(SOON, "a local cluster", || {
        let shown = fs::read_to_string(file("dev.log")).unwrap();
        assert!(dev.ended().is_none(), "{shown}");
        holds(shown.contains("Try these"), || shown)
    });
    let mut commands = terminal(&with_expectations(script), "commands.log");
    let transcript = || fs::read_to_string(file("commands.log")).unwrap();
    eventually(SOON, "the end of the commands", || holds(commands.ended().is_some(), transcript));
    dev.signal(Signal::TERM);
    dev.wait(SOON);
    assert_eq!(transcript().matches("\nEXPECT ").count(), script.matches("\n# ").count(), "{}", transcript());
    check(&transcript());
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn quorums_vector_clocks_and_a_partition() {
    run(0);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn hinted_handoff_and_weights() {
    run(1);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn read_repair() {
    run(2);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn merkle_repair_and_a_wiped_disk() {
    run(3);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_loss_of_a_data_centre() {
    run(4);
}
