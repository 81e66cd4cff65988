//! `rondo diag`: collects what helps to find out what is wrong, from every node. It has no secrets, keys or values.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use rondo_api::{Cluster, Member};
use rondo_client::{Answer, Endpoint, Request};
use serde_json::Value;
use tar::{Builder, Header};

use crate::arguments::Target;
use crate::connection::client::{PATIENCE, call, connect};
use crate::terminal::failure::Failure;
use crate::terminal::output::{self, say};

/// Time for one retry. A node that is not ready refuses most pages, which is a finding and no reason to wait.
const PAGE_WAIT: Duration = Duration::from_secs(2);
const LOG: &str = "log.json";
const EVENTS: &str = "events.json";
/// What is collected from each node, and the names of the files.
const PAGES: [(&str, &str); 11] = [
    ("cluster.json", "/v1/cluster"),
    ("ready.json", "/readyz?verbose"),
    ("metrics.txt", "/metrics"),
    (LOG, "/v1/admin/log"),
    (EVENTS, "/v1/events?limit=1000"),
    ("transfers.json", "/v1/transfers"),
    ("repair.json", "/v1/repair"),
    ("hints.json", "/v1/hints"),
    ("staleness.json", "/v1/staleness"),
    ("buckets.json", "/v1/buckets"),
    ("backup.json", "/v1/admin/backup"),
];

/// `rondo diag`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DiagArgs {
    #[command(flatten)]
    target: Target,
    /// Output file, such as diag.tar.gz, or "-" for stdout
    file: PathBuf,
}

pub(crate) async fn run(args: &DiagArgs) -> Result<(), Failure> {
    let (given, mut bundle) = (&args.target.endpoint, Bundle::new());
    for (name, node) in members(given).await {
        bundle.collect(&name, &node).await;
    }
    // Outside of their network, the members' own addresses may lead nowhere.
    if bundle.files == 0 {
        for node in given {
            bundle.collect(node.authority(), node).await;
        }
    }
    let files = bundle.files;
    let (missing, packed) = bundle.finish();
    for line in missing.lines() {
        say(&format!("rondo: {line}"));
    }
    if files == 0 {
        return Err(Failure::Unreachable("no node responded".into()));
    }
    let written = write(&args.file, &packed);
    written.map_err(|error| Failure::Failed(format!("{}: {error}", args.file.display())))?;
    say(&format!(
        "{files} files, {}. They contain node names, addresses and bucket names",
        output::bytes(packed.len() as u64)
    ));
    Ok(())
}

/// Returns every member with its address, if a node can say who they are.
async fn members(given: &[Endpoint]) -> Vec<(String, Endpoint)> {
    let cluster = call(given, Request::get("/v1/cluster"), PATIENCE).await.ok();
    let members = cluster.and_then(|answer| answer.json::<Cluster>().ok()).map(|cluster| cluster.members);
    let address = |member: Member| Some((member.name, given[0].beside(&member.client_addr)?));
    members.unwrap_or_default().into_iter().filter_map(address).collect()
}

async fn page(node: &Endpoint, path: &str) -> Result<Answer, Failure> {
    let client = connect(std::slice::from_ref(node))?.with_attempt_timeout(PATIENCE);
    Ok(client.send_once_waiting(&Request::get(path), PAGE_WAIT).await?)
}

/// A compressed archive.
struct Bundle {
    archive: Builder<GzEncoder<Vec<u8>>>,
    files: usize,
    missing: String,
    now_s: u64,
}

impl Bundle {
    fn new() -> Self {
        let archive = Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        Self { archive, files: 0, missing: String::new(), now_s: Timestamp::now().as_second().unsigned_abs() }
    }

    /// Adds everything that one node tells.
    async fn collect(&mut self, name: &str, node: &Endpoint) {
        for (file, path) in PAGES {
            match page(node, path).await {
                Ok(answer) if answer.status.is_success() => {
                    self.files += 1;
                    let content = match file {
                        LOG => without_details(&answer),
                        EVENTS => without_ranges(&answer),
                        _ => answer.body,
                    };
                    self.add(&format!("{name}/{file}"), &content);
                }
                Ok(answer) => self.missing(name, path, &answer.error().to_string()),
                Err(error) => {
                    self.missing(name, path, error.message());
                    // The other pages would take as long to fail.
                    return;
                }
            }
        }
    }

    fn add(&mut self, name: &str, content: &[u8]) {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(self.now_s);
        let added = self.archive.append_data(&mut header, format!("rondo-diag/{name}"), content);
        added.expect("invariant: names of nodes are short and have no slash, and memory takes every byte");
    }

    fn missing(&mut self, node: &str, path: &str, why: &str) {
        self.missing += &format!("{node}: {path}: {why}\n");
    }

    /// Returns what is missing, and the bytes of the archive.
    fn finish(mut self) -> (String, Vec<u8>) {
        if !self.missing.is_empty() {
            let missing = self.missing.clone();
            self.add("missing.txt", missing.as_bytes());
        }
        let packed = self.archive.into_inner().and_then(GzEncoder::finish);
        (self.missing, packed.expect("invariant: memory takes every byte"))
    }
}

/// Removes the lines of the levels debug and trace, which can have keys.
fn without_details(answer: &Answer) -> Bytes {
    let Ok(mut log) = answer.json::<Value>() else { return Bytes::new() };
    let has_details = |line: &Value| line.as_str().is_none_or(|line| line.contains("DEBUG") || line.contains("TRACE"));
    if let Some(lines) = log["lines"].as_array_mut() {
        lines.retain(|line| !has_details(line));
    }
    log.to_string().into()
}

/// Removes the ranges of deletes, which can have keys.
fn without_ranges(answer: &Answer) -> Bytes {
    let Ok(mut page) = answer.json::<Value>() else { return Bytes::new() };
    for event in page["events"].as_array_mut().into_iter().flatten().filter(|event| event["kind"] == "deleted") {
        event["detail"] = event["detail"].as_str().and_then(|detail| detail.split(": ").next()).into();
    }
    page.to_string().into()
}

fn write(file: &Path, packed: &[u8]) -> io::Result<()> {
    if file == Path::new("-") { io::stdout().write_all(packed) } else { File::create(file)?.write_all(packed) }
}
