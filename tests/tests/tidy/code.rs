//! Rules for source files.

/// Most lines of a file, without its tests.
const LINES_MAX: usize = 500;

/// Returns the text from the first `#[cfg(test)]` on.
pub(crate) fn tests_of(text: &str) -> &str {
    text.find("#[cfg(test)]").map_or("", |at| &text[at..])
}

/// A file must begin with a description.
pub(crate) fn undocumented(text: &str) -> Vec<String> {
    let documented = text.starts_with("//! ");
    (!documented).then(|| "does not begin with a //! line".to_string()).into_iter().collect()
}

/// A file must not be too long to read.
pub(crate) fn too_long(text: &str) -> Vec<String> {
    let lines = text[..text.len() - tests_of(text).len()].lines().count();
    (lines > LINES_MAX).then(|| format!("{lines} lines, {LINES_MAX} are allowed")).into_iter().collect()
}

/// Each word is in two parts, so that this file does not contain it.
const LEFTOVERS: [(&str, &str); 7] =
    [("to", "do!("), ("unimple", "mented!("), ("db", "g!("), ("FIX", "ME"), ("XX", "X"), ("TO", "DO"), ("HA", "CK:")];

/// Finds what should be gone before a commit.
pub(crate) fn leftovers(text: &str) -> Vec<String> {
    found(text, LEFTOVERS.map(|(one, other)| [one, other].concat()))
}

const MACHINES: [(&str, &str); 4] = [("/ho", "me/"), ("/ro", "ot/"), ("/wo", "rk/"), ("/Use", "rs/")];

/// Finds paths that exist only on one machine.
pub(crate) fn machine_paths(text: &str) -> Vec<String> {
    found(text, MACHINES.map(|(one, other)| [one, other].concat()))
}

/// Files and calls that macOS lacks, or that do something else there.
const LINUX: [&str; 20] = [
    "\"/proc",
    "\"/sys/",
    "target_os",
    "os::linux",
    "rustix::thread",
    "Boottime",
    "sysinfo",
    "subreaper",
    "prctl",
    "preadv2",
    "pwritev2",
    "fallocate",
    "fadvise",
    "sync_file_range",
    "O_NOATIME",
    "O_DIRECT",
    "OFlags::DIRECT)",
    "gettid",
    "ioprio",
    "epoll",
];

/// Finds code outside of tests that belongs into the crate `node/platform`.
pub(crate) fn only_on_linux(text: &str) -> Vec<String> {
    let product = &text[..text.len() - tests_of(text).len()];
    let code: Vec<&str> = product.lines().map(|line| line.split("//").next().unwrap()).collect();
    let complaints = found(&code.join("\n"), LINUX.map(String::from));
    complaints.into_iter().map(|complaint| format!("{complaint} (move it to the crate node/platform)")).collect()
}

const SLEEP: &str = "sleep";

/// Finds sleeps in tests. A test that sleeps is always slow, and still fails on a busy machine. It must wait for a
/// condition, with a deadline.
pub(crate) fn sleeps(text: &str) -> Vec<String> {
    found(text, ["thread::", "time::", "{ ", "    "].map(|before| format!("{before}{SLEEP}(")))
}

/// Words of sentences whose subject is hidden: they do not say which type, node or client acts. Each is in two parts, so
/// that this file does not contain it.
const RIDDLES: [(&str, &str); 4] = [("who", "ever"), ("no", "body"), ("wi", "sh"), ("in wo", "rk ")];

/// Finds words that CONTRIBUTING.md, "How we write", rules out. Its own examples, the rows of a table, are left out.
pub(crate) fn riddles(text: &str) -> Vec<String> {
    let lowercase = text.to_lowercase();
    let lines: Vec<&str> = lowercase.lines().map(|line| if line.starts_with("| ") { "" } else { line }).collect();
    found(&lines.join("\n"), RIDDLES.map(|(one, other)| [one, other].concat()))
}

fn found<const N: usize>(text: &str, words: [String; N]) -> Vec<String> {
    let lines = text.lines().enumerate();
    let named = |(index, line): (usize, &str)| {
        words
            .iter()
            .find(|word| line.contains(*word))
            .map(|word| format!("line {}: {word}: {}", index + 1, line.trim()))
    };
    lines.filter_map(named).collect()
}

/// Checks that the `clippy.toml` of a protocol crate forbids clocks and threads.
pub(crate) fn clocks_allowed(name: &str, clippy: &str) -> Vec<String> {
    let parsed: toml::Table = clippy.parse().unwrap();
    let methods = parsed.get("disallowed-methods").and_then(|list| list.as_array()).cloned().unwrap_or_default();
    let paths: Vec<&str> = methods.iter().filter_map(|method| method.get("path")?.as_str()).collect();
    let needed = ["time::Instant::now", "time::SystemTime::now", "thread::spawn"].map(|path| format!("std::{path}"));
    let needed = needed.into_iter().chain([format!("std::thread::{SLEEP}")]);
    let missing = needed.filter(|path| !paths.contains(&path.as_str()));
    missing.map(|path| format!("{name}/clippy.toml does not forbid {path}")).collect()
}

#[test]
fn bad_samples_are_found() {
    assert_eq!(undocumented("use std::fs;\n").len(), 1);
    assert!(undocumented("//! It.\n").is_empty());

    let long = "x\n".repeat(LINES_MAX);
    assert!(too_long(&format!("{long}#[cfg(test)]\n{long}")).is_empty(), "tests are not counted");
    assert_eq!(too_long(&format!("{long}x\n")).len(), 1);

    for (one, other) in LEFTOVERS {
        assert_eq!(leftovers(&format!("fn f() {{\n    {one}{other}) }}\n")).len(), 1, "{one}{other}");
    }
    assert!(leftovers("a method, a dog\n").is_empty());
    for (one, other) in MACHINES {
        assert_eq!(machine_paths(&format!("in {one}{other}me\n")).len(), 1);
    }
    assert!(machine_paths("/v1/kv/homework/rooter\n").is_empty());

    for (one, other) in RIDDLES {
        assert_eq!(riddles(&format!("//! It is {one}{other}.\n")).len(), 1, "{one}{other}");
    }
    assert!(riddles("//! A type.\n").is_empty());

    assert_eq!(only_on_linux("read(\"/proc/self\");\nclock_gettime(ClockId::Boottime);\n").len(), 2);
    assert!(only_on_linux("// preadv2\n#[cfg(test)]\nfadvise();\n").is_empty());

    let asleep = format!("std::thread::{SLEEP}(d);\n");
    assert_eq!(sleeps(&asleep).len(), 1);
    assert!(sleeps(tests_of(&format!("{asleep}#[cfg(test)]\nmod tests {{}}\n"))).is_empty());
    assert_eq!(sleeps(tests_of(&format!("#[cfg(test)]\nmod tests {{ {asleep} }}\n"))).len(), 1);

    assert_eq!(clocks_allowed("x", "allow-unwrap-in-tests = true\n").len(), 4);
    let some = "disallowed-methods = [{ path = \"std::time::Instant::now\", reason = \"r\" }]\n";
    assert_eq!(clocks_allowed("x", some).len(), 3);
}
