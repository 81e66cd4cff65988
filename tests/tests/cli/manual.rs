//! The manual agrees with the binary: its metrics, its flags and its tutorial.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use rondo_tests::manual::{listed_commands, pages};
use rondo_tests::{Child, Cluster, binary, command, eventually, holds, rondo, workspace};
use rustix::process::Signal;

const SOON: Duration = Duration::from_secs(120);

fn page(path: &str) -> String {
    fs::read_to_string(workspace().join(path)).unwrap()
}

#[test]
fn the_list_of_metrics_is_complete() {
    let page = page("docs/reference/metrics.md");
    let names = page.lines().filter_map(|line| line.strip_prefix("- `")?.split(['`', '{']).next());
    let listed: BTreeSet<&str> = names.filter(|&name| name != "rondo_certificate_expiry_timestamp_seconds").collect();
    let cluster = Cluster::start(2);
    cluster[0].object("PUT", "fruit", "apple").body("green").send().expect(204);
    let text = cluster[0].get("/metrics").expect(200).text();
    let real: Vec<_> = text.lines().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' ')).collect();
    let missing = real.iter().filter(|(name, _)| !listed.contains(name));
    let missing: Vec<String> = missing.map(|(name, help)| format!("- `{name}`: {help}")).collect();
    assert!(missing.is_empty(), "add to docs/reference/metrics.md:\n{}", missing.join("\n"));
    let gone: Vec<_> = listed.iter().filter(|&listed| real.iter().all(|(name, _)| name != listed)).collect();
    assert!(gone.is_empty(), "the node has no {gone:?}");
}

/// Cron's own `PATH` is `/usr/bin:/bin`, and it does not read the user's profile.
#[test]
fn each_crontab_finds_the_program_and_the_cluster() {
    let pages: Vec<String> = pages().iter().map(|path| page(path)).collect();
    let blocks = pages.iter().flat_map(|page| page.split("\n\n"));
    let crontabs: Vec<_> = blocks.filter(|block| block.contains(" * * * ")).collect();
    assert_eq!(crontabs.len(), 3);
    for crontab in crontabs {
        assert!(crontab.contains("PATH=/usr/local/bin:") && crontab.contains("RONDO_ENDPOINT="), "{crontab}");
    }
}

/// Returns the words that are long flags.
fn flags(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    words.filter(|word| word.strip_prefix("--").is_some_and(|name| name.starts_with(|c: char| c.is_ascii_lowercase())))
}

/// Returns the first command and the flags of each `rondo …` in a text, up to the end of its code or a `--`.
fn calls(text: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    let starts = text.match_indices("rondo ").filter(|&(at, _)| {
        let before = &text[..at];
        ["`", "\n", "  ", "$(", "| ", "; ", "-- "].iter().any(|start| before.ends_with(start))
    });
    starts.filter_map(|(at, name)| {
        let line = text[at + name.len()..].split(['`', '\n', '|', ';', '&', '#', '(', ')']).next()?;
        let line = line.split(" -- ").next()?;
        let first = line.split(' ').next().filter(|word| word.starts_with(|c: char| c.is_ascii_lowercase()))?;
        Some((first, flags(line).collect()))
    })
}

#[test]
fn commands_and_flags_are_those_of_the_binary() {
    // A line of the completions for fish names one flag, after the commands that have it.
    let completions = rondo(["completions", "fish"]).run().expect(0).text();
    let has = |command: &str, flag: &str| {
        let lines = completions.lines().filter_map(|line| line.split_once("__fish_rondo_using_subcommand "));
        let of_command = lines.filter(|(_, rest)| rest.split(['"', ';']).next() == Some(command));
        of_command.into_iter().any(|(_, rest)| rest.contains(&format!(" -l {} ", &flag[2..])))
    };
    let (mut checked, mut unknown) = (0, Vec::new());
    for path in pages() {
        let text = page(&path).replace("\\\n", " ");
        // `rondo guard` is hidden, because only `rondo lock` starts it.
        for (command, flags) in calls(&text).filter(|&(command, _)| command != "guard") {
            checked += flags.len();
            let wrong = flags.into_iter().chain(["--help"]).filter(|flag| !has(command, flag));
            unknown.extend(wrong.map(|flag| format!("{path}: rondo {command} {flag}")));
        }
    }
    assert!(unknown.is_empty() && checked > 100, "{checked} flags; unknown:\n{}", unknown.join("\n"));

    let (reference, help) = (page("docs/reference/cli.md"), rondo(["--help"]).run().expect(0).text());
    let commands = listed_commands(&help);
    assert!(commands.len() > 50, "{help}");
    for command in commands {
        let is_named =
            [format!("`rondo {command}"), format!("`{command}`")].iter().any(|name| reference.contains(name));
        assert!(is_named, "docs/reference/cli.md lacks rondo {command}");
    }
}

/// Runs the page's blocks as one script. A comment is a part of the output.
#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_tutorial_works_as_it_stands() {
    let directory = tempfile::tempdir().unwrap();
    let log = directory.path().join("dev.log");
    let base = rondo_tests::own_ports();
    let mut dev = command(binary());
    dev.args(["dev", "--base-port", &base.to_string(), "--data-dir"]).arg(directory.path().join("data"));
    let mut dev = Child::spawn(dev, &log);
    let shown = eventually(SOON, "a local cluster", || {
        let shown = fs::read_to_string(&log).unwrap();
        holds(shown.contains("curl"), || shown.clone()).map(|()| shown)
    });
    let n3 = shown.lines().find_map(|line| line.strip_prefix("n3 ")?.split_whitespace().next()).unwrap();

    let page = page("docs/start/tutorial.md");
    let script: String = page.split("```sh\n").skip(1).map(|rest| rest.split("```").next().unwrap()).collect();
    let script = script.replace(":7700/", &format!(":{base}/")).replace(":7710/", &format!(":{}/", base + 10));
    let script = script.replace("dev add", &format!("dev add --base-port {base}"));
    let path = format!("{}:{}", binary().parent().unwrap().display(), std::env::var("PATH").unwrap());
    let mut bash = command(Path::new("bash"));
    bash.args(["-ec", &script]).current_dir(&directory).env("PATH", path).env("N3", n3);
    let output = bash.env("RONDO_ENDPOINT", format!("http://127.0.0.1:{base}")).output().unwrap();
    dev.signal(Signal::TERM);
    dev.wait(SOON);

    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}\n{stderr}");
    let expected: Vec<&str> = script.lines().filter_map(|line| line.strip_prefix("# ")).collect();
    assert!(expected.len() > 5, "{expected:?}");
    expected.iter().fold(&*stdout, |rest, part| {
        rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing in\n{stdout}")).1
    });
}
