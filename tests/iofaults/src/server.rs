//! The `rondo` processes of one run.

use std::fmt;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use rondo_tests::{Disk, Ended, Node, own_ip, request};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::clock::{looks, now};
use crate::history::ReadResult;

/// Small sizes, so that a few hundred writes rotate the log, flush memtables, compact tables and reclaim space.
const SETTINGS: [(&str, &str); 14] = [
    ("PARTITIONS", "1"),
    ("WORKER_THREADS", "1"),
    ("LOG__FORMAT", "text"),
    ("DISK__RESERVE_BYTES", "0"),
    ("DISK__RECENT_BYTES", "0"),
    ("STORAGE__CACHE_BYTES", "1048576"),
    ("STORAGE__MEMTABLE_BYTES", "49152"),
    ("STORAGE__TABLE_BYTES", "65536"),
    ("STORAGE__LOG_SEGMENT_BYTES", "32768"),
    ("STORAGE__LOG_BYTES_MAX", "524288"),
    ("STORAGE__SYNC_INTERVAL_MS", "5"),
    ("STORAGE__RECLAIM_AFTER_MS", "0"),
    ("GOSSIP__PROBE_TIMEOUT_MS", "500"),
    ("ANTI_ENTROPY__CONFIRM_AFTER_MS", "500"),
];
/// Settings for a process that must leave more in its log than memtables may hold.
pub(crate) const LONG_LOG: [(&str, &str); 2] =
    [("STORAGE__MEMTABLE_BYTES", "4194304"), ("STORAGE__LOG_BYTES_MAX", "8388608")];

/// A start that takes longer counts as a hang.
const READY: Duration = Duration::from_secs(10);
/// A request that takes longer counts as a hang.
pub(crate) const ANSWERED: Duration = Duration::from_secs(5);
/// Client-side timeout. Longer than `ANSWERED`, to tell a late answer from none.
const PATIENCE: Duration = Duration::from_secs(8);
/// A stop that takes longer counts as a hang. It has two notice periods of half a second, and then the requests in
/// flight.
const STOPPED: Duration = Duration::from_secs(15);
/// How long clients go on after the disks work again.
const AFTERWARDS: Duration = Duration::from_millis(500);

/// What successive runs have in common.
#[derive(Clone, Debug)]
pub(crate) struct Site {
    /// The program.
    pub binary: PathBuf,
    /// Directory for the logs.
    pub directory: PathBuf,
    /// The client and the peer address of each node. They stay the same, because members remember them.
    addresses: [[SocketAddr; 2]; 3],
}

impl Site {
    /// Creates a site with unused addresses.
    pub(crate) fn new(binary: PathBuf, directory: PathBuf) -> std::io::Result<Self> {
        let ip = own_ip();
        let mut addresses = [[SocketAddr::new(ip, 0); 2]; 3];
        // All listeners stay open until the end. Otherwise the system could choose a port twice.
        let mut listeners = Vec::new();
        for address in addresses.iter_mut().flatten() {
            let listener = TcpListener::bind(*address)?;
            *address = listener.local_addr()?;
            listeners.push(listener);
        }
        Ok(Self { binary, directory, addresses })
    }
}

/// Why the nodes do not serve.
#[derive(Clone, Debug)]
pub(crate) enum StartFailure {
    /// A process ended.
    Ended(String),
    /// The nodes take too long.
    Late(String),
}

impl fmt::Display for StartFailure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Ended(why) | Self::Late(why)) = self;
        why.fmt(formatter)
    }
}

/// The nodes of a cluster, one or three.
#[derive(Debug)]
pub(crate) struct Nodes {
    servers: Vec<Node>,
    directory: PathBuf,
    disks: Vec<Disk>,
}

impl Nodes {
    /// Starts `count` nodes on the directories `n1`, `n2`, … in `directory`. Does not wait for them.
    pub(crate) fn start(
        site: &Site,
        directory: &Path,
        count: usize,
        disks: &[Disk],
        settings: &[(&str, &str)],
    ) -> Self {
        let start = |index: usize| {
            let name = format!("n{}", index + 1);
            let [client, peer] = site.addresses[index];
            let log = site.directory.join(format!("{name}.log"));
            // Only the log of this process counts.
            let _ = std::fs::remove_file(&log);
            let mut node = Node::at(directory, &name, (client, peer), log);
            node.binary(Some(&site.binary));
            node.flag("--bootstrap-expect", &count.to_string());
            if index > 0 {
                node.flag("--seeds", &site.addresses[0][1].to_string());
            }
            SETTINGS.iter().chain(settings).for_each(|(name, value)| node.variable(&format!("RONDO_{name}"), value));
            node.variable("RONDO_N", &count.to_string());
            disks.get(index).into_iter().for_each(|disk| node.disk(disk));
            node.begin_start();
            node
        };
        Self { servers: (0..count).map(start).collect(), directory: directory.to_owned(), disks: disks.to_vec() }
    }

    /// Waits until every node that runs is ready. Returns an error if a node has ended.
    pub(crate) fn wait_ready(&mut self) -> Result<(), StartFailure> {
        for () in looks(READY) {
            let living: Vec<SocketAddr> = self.living().collect();
            let is_ready = |address: &SocketAddr| {
                let answer = request("GET", &format!("http://{address}/readyz")).patience(PATIENCE).try_send();
                answer.is_ok_and(|answer| answer.status == 200)
            };
            if living.iter().all(is_ready) {
                let all = living.len() == self.servers.len() && self.living().count() == living.len();
                return if all { Ok(()) } else { Err(StartFailure::Ended(self.last_words())) };
            }
        }
        Err(StartFailure::Late(format!("not ready after {READY:?}: {}", self.last_words())))
    }

    /// Returns whether no disk has a lasting fault, or had one a moment ago.
    pub(crate) fn are_disks_well(&self) -> bool {
        self.disks.iter().all(|disk| {
            let until = disk.counters().fault_until;
            until.is_zero() || now() > until + AFTERWARDS
        })
    }

    /// Waits until the disks work again.
    pub(crate) fn wait_for_disks(&self) {
        looks(Duration::MAX / 2).find(|()| self.are_disks_well());
    }

    /// Client addresses of the nodes that run.
    pub(crate) fn living(&mut self) -> impl Iterator<Item = SocketAddr> {
        self.running().map(|node| node.client_addr())
    }

    fn running(&mut self) -> impl Iterator<Item = &mut Node> {
        self.servers.iter_mut().filter_map(|node| node.is_running().then_some(node))
    }

    /// Returns whether all nodes run.
    pub(crate) fn are_alive(&mut self) -> bool {
        self.living().count() == self.servers.len()
    }

    /// Number of nodes that were started.
    pub(crate) fn count(&self) -> usize {
        self.servers.len()
    }

    /// The directory that contains the data directories.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Returns why a node refuses a write, or `None` if every node accepts one.
    pub(crate) fn refusal(&mut self) -> Option<String> {
        let living: Vec<SocketAddr> = self.living().collect();
        if living.is_empty() { Some(self.last_words()) } else { living.into_iter().find_map(refusal) }
    }

    /// Reads keys. Each is "bucket/key".
    ///
    /// # Errors
    /// There is no complete answer.
    pub(crate) fn read(&mut self, keys: &[&str]) -> Result<Vec<ReadResult>, String> {
        let line = |key: &&str| {
            let (bucket, key) = key.split_once('/').expect("keys are written as bucket/key");
            json!({"op": "get", "bucket": bucket, "key": key}).to_string()
        };
        let address = self.living().next().ok_or("no node is left")?;
        let lines: Vec<String> = keys.iter().map(line).collect();
        let batch =
            request("POST", &format!("http://{address}/v1/batch")).header("Content-Type", "application/x-ndjson");
        let answer = batch.body(lines.join("\n")).patience(PATIENCE).try_send()?;
        if answer.status != 200 {
            return Ok(vec![ReadResult::Refused(answer.status); keys.len()]);
        }
        let found: Vec<ReadResult> = answer.text().lines().map(found).collect();
        if found.len() == keys.len() { Ok(found) } else { Err(format!("{} of {} lines", found.len(), keys.len())) }
    }

    /// Sends a signal to all nodes. Returns whether they ended in time.
    pub(crate) fn end(&mut self, how: Signal) -> bool {
        // The id of a process that has ended may belong to another process by now.
        self.running().for_each(|node| node.signal(how));
        let in_time = looks(STOPPED).any(|()| self.running().next().is_none());
        self.running().for_each(Node::kill);
        in_time
    }

    /// Returns exit status and last message of each node that has ended, unless it was killed.
    pub(crate) fn ends(&mut self) -> impl Iterator<Item = (Ended, String)> {
        use std::os::unix::process::ExitStatusExt;
        let ends = self.servers.iter_mut().filter_map(|node| Some((node.ended()?, last_words(node))));
        ends.filter(|(end, _)| end.signal() != Some(Signal::KILL.as_raw()))
    }

    /// The logs of all nodes.
    pub(crate) fn log_text(&self) -> String {
        self.servers.iter().map(Node::log_text).collect()
    }

    /// The error message of a node that has ended, or else the last log line of the first node.
    pub(crate) fn last_words(&mut self) -> String {
        let ended = self.servers.iter_mut().position(|node| node.ended().is_some());
        last_words(&self.servers[ended.unwrap_or(0)])
    }
}

fn last_words(node: &Node) -> String {
    let log = node.log_text();
    let lines: Vec<&str> = log.lines().map(without_time).filter(|line| !line.is_empty()).collect();
    let bad = lines.iter().rfind(|line| is_clear(line) || line.contains("panicked at"));
    shortened(bad.or(lines.last()).copied().unwrap_or("the log is empty"), 600)
}

/// Returns why a node refuses a write.
fn refusal(address: SocketAddr) -> Option<String> {
    let probe = request("PUT", &format!("http://{address}/v1/kv/safe/probe")).body("x").patience(PATIENCE);
    match probe.try_send() {
        Ok(answer) if answer.status == 204 => None,
        Ok(answer) => Some(format!("{} {}", answer.status, shortened(&answer.text(), 200))),
        Err(error) => Some(error),
    }
}

/// Returns whether the last message of a process states why it ended.
#[must_use]
pub(crate) fn is_clear(words: &str) -> bool {
    words.starts_with("ERROR") || words.starts_with("rondo: ")
}

fn without_time(line: &str) -> &str {
    let (first, rest) = line.trim().split_once(' ').unwrap_or((line, ""));
    if first.ends_with('Z') && first.contains('T') { rest.trim_start() } else { line }
}

fn shortened(text: &str, length: usize) -> String {
    text.chars().take(length).collect()
}

/// Parses a line of a batch response.
fn found(line: &str) -> ReadResult {
    let line: Value = serde_json::from_str(line).unwrap_or_default();
    let value = |of: &Value| {
        let text = of["text"].as_str().map(|text| Bytes::copy_from_slice(text.as_bytes()));
        text.or_else(|| STANDARD.decode(of["base64"].as_str()?).ok().map(Bytes::from)).unwrap_or_default()
    };
    match line["status"].as_u64().unwrap_or_default() {
        200 => ReadResult::Values(vec![value(&line)]),
        404 => ReadResult::Values(Vec::new()),
        409 => ReadResult::Values(line["siblings"].as_array().into_iter().flatten().map(value).collect()),
        status => ReadResult::Refused(status as u16),
    }
}
