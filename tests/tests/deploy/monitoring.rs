//! A real Prometheus scrapes a cluster while its nodes are killed: the right alerts fire, and no other.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod two_clusters;

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rondo_tests::{Child, Cluster, Load, command, encode, eventually, for_a_while, holds, request, workspace};
use serde_json::Value;
use tempfile::TempDir;

/// Minutes of the rules are seconds here. The rest allows for a busy machine.
const FIRES: Duration = Duration::from_secs(60);
const RULES: &str = "config/prometheus/alerts.yaml";
const DASHBOARD: &str = "config/prometheus/dashboard.json";

#[track_caller]
fn promtool(arguments: &[&str], input: Option<&Path>) -> String {
    let mut run = Command::new("promtool");
    run.args(arguments).current_dir(workspace());
    if let Some(input) = input {
        run.stdin(fs::File::open(input).unwrap());
    }
    let output = run.output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "promtool {arguments:?}: {text}");
    text
}

/// Makes each minute of a rule a second.
fn quicker(rules: &str) -> String {
    let mut quick = String::new();
    let mut rest = rules;
    while let Some(start) = rest.find(|c: char| c.is_ascii_digit()) {
        let number: String = rest[start..].chars().take_while(char::is_ascii_digit).collect();
        let after = &rest[start + number.len()..];
        let is_duration = after[1..].starts_with([']', '\n']);
        quick.push_str(&rest[..start]);
        let minutes = match after.chars().next() {
            Some('m') if is_duration => Some(1),
            Some('h') if is_duration => Some(60),
            Some('d') if is_duration => Some(24 * 60),
            _ => None,
        };
        match minutes {
            Some(minutes) => {
                quick.push_str(&format!("{}s", number.parse::<u64>().unwrap() * minutes));
                rest = &after[1..];
            }
            None => {
                quick.push_str(&number);
                rest = after;
            }
        }
    }
    quick + rest
}

struct Prometheus {
    address: String,
    _process: Child,
    _directory: TempDir,
}

impl Prometheus {
    #[track_caller]
    fn scraping(cluster: &Cluster) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let rules = fs::read_to_string(workspace().join(RULES)).unwrap();
        fs::write(directory.path().join("alerts.yaml"), quicker(&rules)).unwrap();
        let targets: Vec<_> = cluster.nodes().iter().map(|node| format!("'{}'", node.client_addr())).collect();
        let settings = format!(
            "global: {{scrape_interval: 1s, evaluation_interval: 1s}}\nrule_files: [alerts.yaml]\nscrape_configs:\n  \
             - job_name: rondo\n    static_configs: [{{targets: [{}]}}]\n",
            targets.join(", ")
        );
        let file = directory.path().join("prometheus.yml");
        fs::write(&file, settings).unwrap();
        let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let mut run = command(Path::new("prometheus"));
        run.arg(format!("--config.file={}", file.display())).arg(format!("--web.listen-address={address}"));
        run.arg(format!("--storage.tsdb.path={}", directory.path().join("data").display()));
        let process = Child::spawn(run, &directory.path().join("log"));
        Self { address, _process: process, _directory: directory }
    }

    fn ask(&self, path: &str) -> Result<Value, String> {
        let answer = request("GET", &format!("http://{}/api/v1/{path}", self.address)).try_send()?.json();
        if answer["status"] == "success" { Ok(answer["data"].clone()) } else { Err(answer.to_string()) }
    }

    /// The names of the alerts that fire.
    fn firing(&self) -> Result<BTreeSet<String>, String> {
        let alerts = self.ask("alerts")?;
        let alerts = alerts["alerts"].as_array().unwrap();
        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        Ok(firing.map(|alert| alert["labels"]["alertname"].as_str().unwrap().to_string()).collect())
    }

    #[track_caller]
    fn expect(&self, alerts: &[&str]) {
        let expected = BTreeSet::from_iter(alerts.iter().map(ToString::to_string));
        eventually(FIRES, &format!("the alerts {alerts:?}"), || {
            let firing = self.firing()?;
            holds(firing == expected, || format!("{firing:?}"))
        });
    }
}

#[test]
#[cfg_attr(not(all(has = "prometheus", has = "promtool")), ignore = "needs Prometheus and promtool")]
fn the_rules_are_valid_and_fire_when_they_should() {
    promtool(&["check", "rules", RULES], None);
    promtool(&["test", "rules", "tests/prometheus/alerts_test.yaml", "tests/prometheus/slow_alerts_test.yaml"], None);
    let documented = fs::read_to_string(workspace().join("docs/guides/alerts.md")).unwrap();
    let rules = fs::read_to_string(workspace().join(RULES)).unwrap();
    for name in rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")) {
        assert!(
            documented.contains(&format!("\n## {name}\n")),
            "docs/guides/alerts.md does not say what to do about {name}"
        );
        assert!(rules.contains(&format!("runbook: docs/guides/alerts.md#{}", name.to_lowercase())), "{name}");
    }
}

#[test]
#[cfg_attr(not(all(has = "prometheus", has = "promtool")), ignore = "needs Prometheus and promtool")]
fn the_right_alerts_fire_while_nodes_are_killed_and_no_other() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_REGION", "eu").start();
    let addresses: Vec<_> = cluster.nodes()[..2].iter().map(|node| node.client_addr()).collect();
    let load = Load::start(&addresses, "fruit", 2);
    request("POST", &cluster[0].url("/v1/batch")).body(r#"{"op":"get","bucket":"b","key":"k"}"#).send().expect(200);
    let prometheus = Prometheus::scraping(&cluster);
    let answer = cluster[0].get("/metrics").expect(200);
    let text = tempfile::NamedTempFile::new().unwrap();
    // A released name stays, although promtool asks for seconds.
    fs::write(text.path(), answer.text().replace("engine_stall_milliseconds", "engine_stall_earlier")).unwrap();
    promtool(&["check", "metrics"], Some(text.path()));

    for_a_while(Duration::from_secs(12), "an alert could fire");
    assert_eq!(prometheus.firing(), Ok(BTreeSet::new()));
    every_query_works(&prometheus);

    let killed = Instant::now();
    cluster[2].kill();
    prometheus.expect(&["RondoNodeDown"]);
    cluster[1].kill();
    // n1 alone has no quorum, and clients get errors.
    prometheus.expect(&["RondoNodeDown", "RondoBelowQuorum", "RondoErrors"]);
    // Before its first scrape, Prometheus rightly had no metrics. So this looks only at the time since the first kill.
    let seconds = killed.elapsed().as_secs();
    let ever = format!("query?query=max_over_time(ALERTS%7Balertstate%3D%22firing%22%7D%5B{seconds}s%5D)");
    let ever = prometheus.ask(&ever).unwrap();
    assert_eq!(ever["result"].as_array().unwrap().len(), 3, "another alert has fired for a moment: {ever}");
    drop(load);
    cluster.start_missing();
    prometheus.expect(&[]);
}

/// Every metric that a rule or the dashboard uses exists, and Prometheus understands every query.
#[track_caller]
fn every_query_works(prometheus: &Prometheus) {
    let known = prometheus.ask("label/__name__/values").unwrap();
    let known: BTreeSet<&str> = known.as_array().unwrap().iter().map(|name| name.as_str().unwrap()).collect();
    let dashboard: Value = serde_json::from_slice(&fs::read(workspace().join(DASHBOARD)).unwrap()).unwrap();
    let targets = dashboard["panels"].as_array().unwrap().iter().flat_map(|panel| panel["targets"].as_array());
    let mut queries: Vec<String> = targets
        .flatten()
        .map(|target| target["expr"].as_str().unwrap().replace("$job", "rondo").replace("$namespace", ""))
        .collect();
    assert!(queries.len() > 20);
    let rules = prometheus.ask("rules").unwrap();
    let rules = rules["groups"][0]["rules"].as_array().unwrap();
    queries.extend(rules.iter().map(|rule| rule["query"].as_str().unwrap().to_string()));
    for query in queries {
        prometheus.ask(&format!("query?query={}", encode(&query))).unwrap_or_else(|why| panic!("{query}: {why}"));
        for word in query.split(|c: char| !c.is_ascii_alphanumeric() && c != '_') {
            if word.starts_with("rondo_") || word.starts_with("process_") {
                assert!(known.contains(word), "{query}: there is no {word}");
            }
        }
    }
}
