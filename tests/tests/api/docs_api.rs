//! The curl examples in the documentation work exactly as they are written.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::fs;
use std::process::Command;

use rondo_tests::manual::pages;
use rondo_tests::{Cluster, rondo, workspace};

/// Returns the ```` ```sh ```` blocks with a curl line, in order.
fn examples(text: &str) -> Vec<String> {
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

fn count(statuses: &[u16], status: u16) -> usize {
    statuses.iter().filter(|&&s| s == status).count()
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_examples_of_indexes_work_as_they_stand() {
    let statuses = run("docs/guides/indexes.md", &Cluster::start(3));
    assert_eq!(statuses, [201, 201, 204, 204, 204, 200, 200, 200, 200, 201, 200, 200, 200]);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_examples_of_groups_work_as_they_stand() {
    assert_eq!(run("docs/guides/groups.md", &Cluster::start(3)), [204, 204, 200, 200, 200, 200, 200]);
}

/// The tests of the Python client run the other half of these pages.
#[test]
#[cfg_attr(not(all(has = "bash", has = "curl", has = "jq")), ignore = "needs bash, curl and jq")]
fn the_examples_of_the_chat_work_as_they_stand() {
    let cluster = Cluster::start(3);
    let page = read("docs/app/buckets.md");
    let buckets = tempfile::NamedTempFile::new().unwrap();
    fs::write(&buckets, page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap()).unwrap();
    rondo(["apply", buckets.path().to_str().unwrap()]).env("RONDO_ENDPOINT", cluster[0].url("")).run().expect(0);

    let of_chat = pages().into_iter().filter(|page| page.starts_with("docs/app/"));
    let with_examples = of_chat.filter(|page| !examples(&read(page)).is_empty());
    let statuses: Vec<Vec<u16>> = with_examples.map(|page| run(&page, &cluster)).collect();
    assert_eq!(statuses, [&[204, 204, 200][..], &[204, 200, 200], &[200, 200], &[200], &[200, 204, 200], &[412]]);
    let value = |bucket: &str, key: &str| cluster[2].object("GET", bucket, key).send().expect(200).text();
    assert_eq!(value("users", "bob"), r#"{"visits":1}"#, "the retry counts once");
    assert_eq!(value("rooms", "tea"), r#"{"free":1,"topic":"Tea"}"#);
}

#[test]
#[cfg_attr(not(all(has = "bash", has = "curl")), ignore = "needs bash and curl")]
fn the_examples_work_as_they_stand() {
    let cluster = Cluster::start(3);
    cluster.settled(&[0, 1, 2], "healthy");
    // Later pages read what the page of objects has written.
    let subjects = pages().into_iter().filter(|page| page.contains("/api"));
    let with_examples = subjects.filter(|page| !examples(&read(page)).is_empty());
    let api: Vec<u16> = with_examples.flat_map(|page| run(&page, &cluster)).collect();
    // Only the errors that the pages show: a bad `w`, an unknown parameter, a missing key, a conflict (once in full and
    // once for its context), and a key that is created twice.
    assert_eq!((count(&api, 400), count(&api, 404), count(&api, 409)), (2, 1, 2), "{api:?}");
    assert_eq!(count(&api, 412), 1, "{api:?}");
    assert!(api.iter().all(|status| [200, 201, 204, 400, 404, 409, 412].contains(status)), "{api:?}");
    assert!(count(&api, 201) == 2 && count(&api, 204) >= 6, "{api:?}");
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
