//! `rondo diag`: collects the status, metrics and log of every node into one archive, for troubleshooting.
//!
//! The archive is meant to be shared, so it contains no secrets, keys or values. The two responses that can mention
//! keys, the log and the events, are filtered.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use rondo_api::Cluster;
use rondo_client::{Answer, Endpoint, Request};
use serde_json::Value;
use tar::{Builder, Header};

use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call, connect};
use crate::terminal::failure::Failure;
use crate::terminal::output::{self, say};

/// How long a refused request is retried, which is enough for one retry. A node that is not ready refuses most
/// requests. That is itself a finding, and no reason to wait.
const RETRY_FOR: Duration = Duration::from_secs(2);

const LOG_FILE: &str = "log.json";
const EVENTS_FILE: &str = "events.json";

/// The files that the archive has for each node, and the HTTP paths from which they come.
const FILES: [(&str, &str); 11] = [
    ("cluster.json", "/v1/cluster"),
    ("ready.json", "/readyz?verbose"),
    ("metrics.txt", "/metrics"),
    (LOG_FILE, "/v1/admin/log"),
    (EVENTS_FILE, "/v1/events?limit=1000"),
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
    let given_endpoints = &args.target.endpoint;

    let mut bundle = Bundle::new();
    for (name, endpoint) in member_endpoints(given_endpoints).await {
        bundle.collect_from(&name, &endpoint).await;
    }

    // From outside the cluster's network, the addresses that the members advertise may be unreachable.
    if bundle.file_count == 0 {
        for endpoint in given_endpoints {
            bundle.collect_from(endpoint.authority(), endpoint).await;
        }
    }

    for line in bundle.missing.lines() {
        say(&format!("rondo: {line}"));
    }
    let files = bundle.file_count;
    if files == 0 {
        return Err(Failure::Unreachable("no node responded".into()));
    }

    let archive = bundle.finish();
    write_output(&args.file, &archive).map_err(|error| Failure::Failed(format!("{}: {error}", args.file.display())))?;

    let size = output::bytes(archive.len() as u64);
    say(&format!("{files} files, {size}. They contain node names, addresses and bucket names"));
    Ok(())
}

/// Returns the name and the endpoint of every member, or nothing if no node can list the members.
async fn member_endpoints(given: &[Endpoint]) -> Vec<(String, Endpoint)> {
    let Ok(response) = call(given, Request::get("/v1/cluster"), ATTEMPT_TIMEOUT).await else { return Vec::new() };
    let Ok(cluster) = response.json::<Cluster>() else { return Vec::new() };

    let mut endpoints = Vec::new();
    for member in cluster.members {
        // `beside` gives the member's address the scheme of the given endpoint: HTTP or HTTPS.
        if let Some(endpoint) = given[0].beside(&member.client_addr) {
            endpoints.push((member.name, endpoint));
        }
    }
    endpoints
}

async fn get_from(node: &Endpoint, path: &str) -> Result<Answer, Failure> {
    let client = connect(std::slice::from_ref(node))?.with_attempt_timeout(ATTEMPT_TIMEOUT);
    Ok(client.send_once_waiting(&Request::get(path), RETRY_FOR).await?)
}

/// A `.tar.gz` archive that is being built in memory.
struct Bundle {
    archive: Builder<GzEncoder<Vec<u8>>>,

    /// The number of files that nodes have provided.
    file_count: usize,

    /// A line for each file that could not be fetched, with the reason.
    missing: String,

    /// The modification time of all files, in Unix seconds.
    modified_s: u64,
}

impl Bundle {
    fn new() -> Self {
        Self {
            archive: Builder::new(GzEncoder::new(Vec::new(), Compression::default())),
            file_count: 0,
            missing: String::new(),
            modified_s: Timestamp::now().as_second().unsigned_abs(),
        }
    }

    /// Adds the files of one node, in a directory with this name.
    async fn collect_from(&mut self, name: &str, node: &Endpoint) {
        for (file, path) in FILES {
            let response = match get_from(node, path).await {
                Ok(response) => response,
                Err(error) => {
                    // The node does not respond, so each of the other requests would take as long to fail.
                    self.note_missing(name, path, error.message());
                    return;
                }
            };

            if !response.status.is_success() {
                self.note_missing(name, path, &response.error().to_string());
                continue;
            }

            let content = match file {
                LOG_FILE => without_debug_lines(&response),
                EVENTS_FILE => without_deleted_ranges(&response),
                _ => response.body,
            };
            self.add_file(&format!("{name}/{file}"), &content);
            self.file_count += 1;
        }
    }

    fn add_file(&mut self, name: &str, content: &[u8]) {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o644);
        header.set_mtime(self.modified_s);

        let added = self.archive.append_data(&mut header, format!("rondo-diag/{name}"), content);
        added.expect("invariant: names of nodes are short and have no slash, and memory takes every byte");
    }

    fn note_missing(&mut self, node: &str, path: &str, why: &str) {
        self.missing += &format!("{node}: {path}: {why}\n");
    }

    /// Adds the list of missing files, and returns the bytes of the archive.
    fn finish(mut self) -> Vec<u8> {
        let missing = std::mem::take(&mut self.missing);
        if !missing.is_empty() {
            self.add_file("missing.txt", missing.as_bytes());
        }

        let compressed = self.archive.into_inner().and_then(GzEncoder::finish);
        compressed.expect("invariant: memory takes every byte")
    }
}

/// Returns a log without its lines at the levels debug and trace, which can contain keys.
fn without_debug_lines(response: &Answer) -> Bytes {
    let Ok(mut log) = response.json::<Value>() else { return Bytes::new() };

    if let Some(lines) = log["lines"].as_array_mut() {
        lines.retain(|line| line.as_str().is_some_and(|line| !line.contains("DEBUG") && !line.contains("TRACE")));
    }
    log.to_string().into()
}

/// Returns a page of events without the key ranges of bulk deletes.
fn without_deleted_ranges(response: &Answer) -> Bytes {
    let Ok(mut page) = response.json::<Value>() else { return Bytes::new() };

    if let Some(events) = page["events"].as_array_mut() {
        for event in events.iter_mut().filter(|event| event["kind"] == "deleted") {
            // The detail has the form `bucket NAME, 7 keys: RANGE`.
            let without_range = event["detail"].as_str().and_then(|detail| detail.split(": ").next());
            event["detail"] = without_range.into();
        }
    }
    page.to_string().into()
}

fn write_output(file: &Path, archive: &[u8]) -> io::Result<()> {
    if file == Path::new("-") {
        return io::stdout().write_all(archive);
    }
    File::create(file)?.write_all(archive)
}
