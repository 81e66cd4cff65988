//! The curl examples in the documentation work exactly as they are written.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::path::Path;
use std::process::Command;

use rondo_tests::manual::pages;
use rondo_tests::{Cluster, binary, command, rondo, workspace};

/// Returns the ```` ```sh ```` blocks, in order.
fn shell_blocks(text: &str) -> Vec<String> {
    let mut blocks = Vec::new();
    let mut block: Option<String> = None;
    for line in text.lines() {
        match (&mut block, line.trim_end()) {
            (None, "```sh") => block = Some(String::new()),
            (Some(_), "```") => blocks.extend(block.take()),
            (Some(lines), line) => *lines += &format!("{line}\n"),
            (None, _) => {}
        }
    }
    blocks
}

/// Returns the shell blocks with a curl line.
fn examples(text: &str) -> Vec<String> {
    let mut blocks = shell_blocks(text);
    blocks.retain(|block| block.lines().any(|line| line.starts_with("curl") || line.contains("$(curl")));
    blocks
}

/// Makes every curl print its status. A document is one script, because later lines use variables of earlier ones.
const NOTING: &str = r#"set -eu
curl() { command curl --no-progress-meter --max-time 20 -w '%{stderr}status %{http_code}\n' "$@"; }
"#;

fn read(document: &str) -> String {
    fs::read_to_string(workspace().join(document)).unwrap()
}

/// Runs a document's examples against a cluster. Returns the statuses in order.
fn run(document: &str, cluster: &Cluster) -> Vec<u16> {
    let blocks = examples(&read(document));
    assert!(!blocks.is_empty(), "{document} has no examples");
    let mut script = blocks.concat();
    for (index, node) in cluster.nodes().iter().enumerate() {
        script = script.replace(&format!("127.0.0.1:77{index}0"), &node.client_addr().to_string());
    }
    run_script(document, &script)
}

fn run_script(document: &str, lines: &str) -> Vec<u16> {
    let script = format!("{NOTING}{lines}");
    let output = Command::new("bash").args(["-c", &script]).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{document}: {}\n{stderr}\n{stdout}", output.status);
    let statuses: Vec<u16> = stderr.lines().filter_map(|line| line.strip_prefix("status ")?.parse().ok()).collect();
    assert_eq!(
        statuses.len(),
        lines.matches("curl ").count(),
        "{document}: an example did not run to its end\n{stderr}"
    );
    statuses
}

/// Runs the examples of these pages in the order of the book, and compares the statuses of each page that has any.
fn check(cluster: &Cluster, is_chosen: impl Fn(&str) -> bool, expected: &[(&str, &[u16])]) {
    let chosen: Vec<String> = pages().into_iter().filter(|page| is_chosen(page)).collect();
    let with_examples: Vec<&String> = chosen.iter().filter(|page| !examples(&read(page)).is_empty()).collect();
    assert_eq!(with_examples, expected.iter().map(|(page, _)| *page).collect::<Vec<_>>());
    for &(page, statuses) in expected {
        assert_eq!(run(page, cluster), statuses, "{page}");
    }
}

/// Starts a cluster with the buckets that the chat declares.
fn cluster_of_the_chat() -> Cluster {
    let cluster = Cluster::start(3);
    cluster.settled(&[0, 1, 2], "healthy");
    let page = read("docs/app/buckets.md");
    let buckets = tempfile::NamedTempFile::new().unwrap();
    fs::write(&buckets, page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap()).unwrap();
    rondo(["apply", buckets.path().to_str().unwrap()]).env("RONDO_ENDPOINT", cluster[0].url("")).run().expect(0);
    cluster
}

/// The tests of the Python client run the other half of these pages, and those of the command line run the recipes.
#[test]
#[cfg_attr(not(all(has = "bash", has = "curl", has = "jq")), ignore = "needs bash, curl and jq")]
fn the_examples_of_the_chat_work_as_they_stand() {
    let cluster = cluster_of_the_chat();
    // The errors are those that the page shows: a room that is created twice, and two reads of siblings.
    let objects = [204, 200, 204, 201, 204, 412, 200, 204, 204, 204, 204, 200, 204, 204, 409, 409, 204, 200, 204, 200];
    let expected: [(&str, &[u16]); 9] = [
        ("docs/app/buckets.md", &[200; 4]),
        ("docs/app/objects.md", &objects),
        ("docs/app/documents.md", &[204, 200, 200]),
        ("docs/app/linearizable.md", &[200, 204, 204, 204]),
        ("docs/app/listings.md", &[204, 204, 200, 200, 200, 200, 200, 200, 200]),
        ("docs/app/indexes.md", &[201, 204, 204, 200, 200, 200, 200, 200]),
        ("docs/app/retries.md", &[200, 200]),
        ("docs/app/transactions.md", &[200, 200, 200]),
        ("docs/app/watches.md", &[200, 204, 200]),
    ];
    check(&cluster, |page| page.starts_with("docs/app/") && page != "docs/app/recipes.md", &expected);

    let value = |bucket: &str, key: &str| cluster[2].object("GET", bucket, key).send().expect(200).text();
    assert_eq!(value("drafts", "ann"), "Hello Bob and Eve");
    assert_eq!(value("rooms", "quiz"), r#"{"by":"ann","free":2,"guests":["bob"],"status":"open"}"#);
    assert_eq!(value("users", "bob"), r#"{"visits":1}"#, "the retry counts once");
    assert_eq!(value("rooms", "chess"), r#"{"free":1,"topic":"Openings"}"#);
    assert_eq!(value("users", "ann"), r#"{"city":"Bergen"}"#, "the batch has patched it");
}

/// Saves the consumer's script, and stands in for the reader's search index with commands that print their arguments.
const SEARCH_INDEX: &str = r#"printf %s "$CONSUMER" >index.sh
for name in update-index remove-from-index rebuild-index; do printf '#!/bin/sh\necho %s "$@"\n' $name >$name; done
chmod +x index.sh *-index
"#;

#[test]
#[cfg_attr(not(has = "bash"), ignore = "needs bash")]
fn the_consumer_of_the_change_feed_works_as_it_stands() {
    let cluster = cluster_of_the_chat();
    let blocks = shell_blocks(&read("docs/app/watches.md"));
    let [.., consumer, commands] = blocks.as_slice() else { panic!("{blocks:?}") };
    let (listing, watching) = commands.split_once('\n').unwrap();
    let changes = "rondo put messages~grouped tea/2 new; rondo del messages~grouped tea/1";
    let script = format!(
        "{SEARCH_INDEX}rondo put messages~grouped tea/1 old\n{listing}\n{changes}\n{watching}RONDO_EVENT=gap ./index.sh"
    );

    let directory = tempfile::tempdir().unwrap();
    let programs = format!("{}:{}", directory.path().display(), binary().parent().unwrap().display());
    let mut bash = command(Path::new("bash"));
    bash.args(["-ec", &script]).current_dir(&directory).env("CONSUMER", consumer);
    bash.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    let output = bash.env("RONDO_ENDPOINT", cluster[0].url("")).output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}\n{stderr}");
    for part in ["update-index tea/2\n", "remove-from-index tea/1\n", " behind"] {
        assert!(stdout.contains(part), "{part:?} is missing in\n{stdout}");
    }
    assert_eq!(stdout.matches("rebuild-index all.jsonl\n").count(), 2, "at the start and for the gap:\n{stdout}");
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_examples_work_as_they_stand() {
    let cluster = Cluster::start(3);
    cluster.settled(&[0, 1, 2], "healthy");
    let admin = [200, 200, 200, 200, 200, 200, 200, 200, 201, 204];
    let expected: [(&str, &[u16]); 2] =
        [("docs/reference/api.md", &[400, 400, 404, 204]), ("docs/reference/api-admin.md", &admin)];
    check(&cluster, |page| page.contains("/api"), &expected);
    for document in ["README.md", "docs/start/consistency.md"] {
        let statuses = run(document, &cluster);
        assert!(statuses.iter().all(|status| [200, 204].contains(status)), "{document}: {statuses:?}");
    }
    let page = cluster[2].get("/").expect(200).text();
    let lines: Vec<&str> = page.lines().filter(|line| line.starts_with("curl ")).collect();
    assert_eq!(run_script("GET /", &lines.join("\n")), [204, 200, 204, 200, 200], "{page}");
}

/// curl does not send a header without a value. The quotes remain if the variable is not set, and the node refuses
/// them.
#[test]
fn a_condition_does_not_vanish_with_its_variable() {
    let mut found = 0;
    for page in pages().into_iter().chain(["README.md".into()]) {
        let text = read(&page);
        for (_, value) in text.lines().filter_map(|line| line.split_once("Match: ")) {
            if value.trim_start_matches(['\\', '"']).starts_with('$') {
                assert!(value.starts_with(r#"\"$"#), "{page}: {value}");
                found += 1;
            }
        }
    }
    assert!(found > 0);
}

/// Returns the words `rondo_…` that are in backticks.
fn metrics_named(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).filter(|word| word.starts_with("rondo_") && !word.contains(['{', '…'])).collect()
}

#[test]
fn every_metric_of_the_tuning_page_is_there() {
    let cluster = Cluster::start(2);
    cluster[0].object("PUT", "fruit", "apple").body("green").send().expect(204);
    let page = cluster[0].get("/metrics").expect(200).text();
    let text = read("docs/guides/tuning.md");
    let names: Vec<&str> = metrics_named(&text).into_iter().filter(|name| !name.contains("::")).collect();
    assert!(names.len() > 20, "{names:?}");
    for name in names {
        assert!(page.lines().any(|line| line.starts_with(name)), "there is no metric {name} in\n{page}");
    }
}

#[test]
fn a_block_without_curl_is_no_example() {
    let text = "```sh\ncargo run\n```\n```sh\ncurl a\n```\ntext\n```json\ncurl b\n```\n```sh\nx=$(curl c)\n```\n";
    assert_eq!(examples(text), ["curl a\n", "x=$(curl c)\n"]);
}
