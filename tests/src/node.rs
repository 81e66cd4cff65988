//! One `rondo server` process, and the operations of a test on it.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::process::Signal;
use serde_json::Value;

use crate::children::{Child, Ended, command, tail};
use crate::cluster::own_ip;
use crate::disk::Disk;
use crate::http::{Answer, Request, request};
use crate::names::Names;
use crate::wait::{eventually, holds};

/// Longest wait for a node to start. Bootstrap, start and refill take a second or two; the rest allows for a busy
/// machine.
pub(crate) const READY: Duration = Duration::from_secs(60);
/// The documented limit of a drain.
const DRAINED: Duration = Duration::from_secs(30);
const LOG_LINES: usize = 40;

/// A node. Its directory and settings stay the same over restarts. So do its addresses, once they are chosen.
#[derive(Debug)]
pub struct Node {
    name: String,
    directory: PathBuf,
    log: PathBuf,
    ip: IpAddr,
    addresses: Option<(SocketAddr, SocketAddr)>,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    /// Another binary than the one under test.
    binary: Option<PathBuf>,
    child: Option<Child>,
}

impl Node {
    pub(crate) fn new(root: &Path, name: &str, ip: IpAddr, environment: Vec<(String, String)>) -> Self {
        Self {
            name: name.into(),
            directory: root.join(name),
            log: root.join(format!("{name}.log")),
            ip,
            addresses: None,
            arguments: Vec::new(),
            environment,
            binary: None,
            child: None,
        }
    }

    /// Prepares a node outside a [`Cluster`](crate::Cluster), with these addresses for clients and peers. Its data directory is
    /// `name` in `root`.
    pub fn at(root: &Path, name: &str, (client, peer): (SocketAddr, SocketAddr), log: PathBuf) -> Self {
        Self { addresses: Some((client, peer)), log, ..Self::new(root, name, client.ip(), Vec::new()) }
    }

    /// Adds command-line flags for the next starts.
    pub fn arguments(&mut self, arguments: impl IntoIterator<Item = String>) {
        self.arguments.extend(arguments);
    }

    /// Puts the node on this disk from its next start on.
    pub fn disk(&mut self, disk: &Disk) {
        self.environment.extend(disk.environment(&self.directory));
    }

    /// Gives the node a fixed host name, fixed ports and a new address.
    pub(crate) fn named(&mut self, names: &Names, own: &str, all: &str, (client, peer): (u16, u16)) {
        self.environment.extend(names.environment());
        self.arguments(["--advertise", own, "--seeds", all].map(Into::into));
        self.addresses = Some((SocketAddr::new(self.ip, client), SocketAddr::new(self.ip, peer)));
        self.move_away();
    }

    /// Moves the node to an unused address with the same ports, from its next start on.
    pub fn move_away(&mut self) {
        self.ip = own_ip();
        for address in self.addresses.iter_mut().flat_map(|(client, peer)| [client, peer]) {
            address.set_ip(self.ip);
        }
    }

    /// Sets an environment variable for the next starts.
    pub fn variable(&mut self, name: &str, value: &str) {
        self.environment.push((name.into(), value.into()));
    }

    /// Sets the value of a flag for the next starts, and replaces an earlier value.
    pub fn flag(&mut self, flag: &str, value: &str) {
        if let Some(place) = self.arguments.iter().position(|argument| argument == flag) {
            self.arguments.drain(place..place + 2);
        }
        self.arguments([flag.to_string(), value.to_string()]);
    }

    /// Uses another binary for the next starts, or again the one under test.
    pub fn binary(&mut self, binary: Option<&Path>) {
        self.binary = binary.map(Into::into);
    }

    /// Whether the next start uses the binary under test.
    pub fn has_own_binary(&self) -> bool {
        self.binary.is_none()
    }

    /// Sets the name for the next starts.
    pub fn rename(&mut self, name: &str) {
        self.name = name.into();
    }

    /// The node's name in the cluster.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The data directory.
    pub fn data_dir(&self) -> &Path {
        &self.directory
    }

    /// The address for clients.
    pub fn client_addr(&self) -> SocketAddr {
        self.addresses.expect("the node was started").0
    }

    /// The address for other nodes.
    pub fn peer_addr(&self) -> SocketAddr {
        self.addresses.expect("the node was started").1
    }

    /// Returns `http://<client address><path>`.
    pub fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.client_addr())
    }

    /// Starts the process without waiting.
    #[track_caller]
    pub fn begin_start(&mut self) {
        assert!(self.child.is_none(), "{} is already running", self.name);
        let mut server = command(self.binary.as_deref().unwrap_or_else(|| crate::binary()));
        let port_0 = (SocketAddr::new(self.ip, 0), SocketAddr::new(self.ip, 0));
        let (client, peer) = self.addresses.unwrap_or(port_0);
        server.args(["server", "--name", &self.name, "--data-dir"]).arg(&self.directory);
        server.args(["--client-addr", &client.to_string(), "--peer-addr", &peer.to_string()]);
        server.args(&self.arguments).envs(self.environment.iter().cloned());
        self.child = Some(Child::spawn(server, &self.log));
    }

    /// Starts the process and waits until it has bound its ports.
    #[track_caller]
    pub fn start(&mut self) {
        let published = self.directory.join("addresses.json");
        let _ = std::fs::remove_file(&published);
        self.begin_start();
        self.addresses = Some(eventually(READY, "a node to bind its ports", || {
            assert!(self.ended().is_none(), "{} has ended\n{}", self.name, self.log_tail());
            addresses(&published).ok_or_else(|| format!("{} has not published its addresses", self.name))
        }));
    }

    /// Waits until `/readyz` returns 200.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        eventually(READY, "a node to be ready", || {
            assert!(self.ended().is_none(), "{} has ended\n{}", self.name, self.log_tail());
            let answer = request("GET", &self.url("/readyz")).try_send()?;
            holds(answer.status == 200, || format!("{}: {}", self.name, answer.text()))
        });
    }

    /// Sends SIGKILL and waits until the process has ended.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill();
        }
    }

    /// Sends a signal without waiting.
    pub fn signal(&self, signal: Signal) {
        self.running().signal(signal);
    }

    /// Sends SIGKILL without waiting, so that a test can kill several nodes at the same moment.
    pub fn begin_kill(&self) {
        self.signal(Signal::KILL);
    }

    /// Sends SIGSTOP. The process hangs, and its sockets stay open.
    pub fn pause(&self) {
        self.signal(Signal::STOP);
    }

    /// Sends SIGHUP.
    pub fn hang_up(&self) {
        self.signal(Signal::HUP);
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(Signal::CONT);
    }

    /// Lets the next start choose new ports.
    pub fn forget_addresses(&mut self) {
        self.addresses = None;
    }

    /// Sends SIGTERM without waiting.
    pub fn begin_terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Sends SIGTERM, waits until the process ends, and returns its exit status.
    #[track_caller]
    pub fn terminate(&mut self) -> Ended {
        let mut child = self.child.take().expect("the node is running");
        child.signal(Signal::TERM);
        child.wait(DRAINED)
    }

    /// Waits until the process ends by itself.
    #[track_caller]
    pub fn wait_end(&mut self) -> Ended {
        self.child.take().expect("the node is running").wait(READY)
    }

    /// As [`Self::wait_end`], for work that takes longer.
    #[track_caller]
    pub fn wait_end_within(&mut self, within: Duration) -> Ended {
        self.child.take().expect("the node is running").wait(within)
    }

    /// Kills the process if it runs, starts it again at the same addresses, and waits until it is ready.
    #[track_caller]
    pub fn restart(&mut self) {
        self.kill();
        self.start();
        self.wait_ready();
    }

    /// The exit status of a process that has ended, unless the test has waited for that.
    pub fn ended(&mut self) -> Option<Ended> {
        self.child.as_mut()?.ended()
    }

    /// Returns whether the process runs.
    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| child.ended().is_none())
    }

    /// Returns whether the process was started, and not ended by the test.
    pub fn has_process(&self) -> bool {
        self.child.is_some()
    }

    /// The last lines of the log.
    pub fn log_tail(&self) -> String {
        tail(&self.log, LOG_LINES)
    }

    /// The whole log so far.
    pub fn log_text(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// Resident memory of the process, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        self.process_status("VmRSS:") * 1_024
    }

    /// The resident memory that the system cannot reclaim, because no file backs it.
    pub fn anonymous_bytes(&self) -> u64 {
        self.process_status("RssAnon:") * 1_024
    }

    /// The most memory that the process has had resident.
    pub fn peak_bytes(&self) -> u64 {
        self.process_status("VmHWM:") * 1_024
    }

    /// Number of threads of the process.
    pub fn threads(&self) -> u64 {
        self.process_status("Threads:")
    }

    /// Whether the system may give the process huge pages.
    pub fn may_have_huge_pages(&self) -> bool {
        self.process_status("THP_enabled:") == 1
    }

    fn process_status(&self, name: &str) -> u64 {
        let status = format!("/proc/{}/status", self.running().pid().as_raw_nonzero());
        let text = std::fs::read_to_string(&status).unwrap_or_default();
        let number = |line: &str| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok();
        text.lines().find_map(number).unwrap_or_else(|| panic!("no {name} in {status}: {text}"))
    }

    fn running(&self) -> &Child {
        self.child.as_ref().expect("the node is running")
    }

    /// Starts a request for an object. `key` is not encoded.
    pub fn object(&self, method: &str, bucket: &str, key: &str) -> Request {
        request(method, &self.url(&format!("/v1/kv/{bucket}/{}", crate::encode(key))))
    }

    /// Sends a GET for any path.
    #[track_caller]
    pub fn get(&self, path: &str) -> Answer {
        request("GET", &self.url(path)).send()
    }

    /// Changes properties of a bucket.
    #[track_caller]
    pub fn set_bucket(&self, bucket: &str, properties: &Value) -> Answer {
        request("PUT", &self.url(&format!("/v1/buckets/{bucket}"))).body(properties.to_string()).send()
    }

    /// Returns what this node's disk holds of a key. The node does not contact other nodes.
    #[track_caller]
    pub fn local(&self, bucket: &str, key: &str) -> Value {
        self.get(&format!("/v1/local/{bucket}/{}", crate::encode(key))).expect(200).json()
    }

    /// Returns the value of a metric without labels.
    #[track_caller]
    pub fn metric(&self, name: &str) -> f64 {
        metric_in(&self.get("/metrics").expect(200).text(), name)
    }
}

/// Returns the value of a metric without labels on a page of metrics.
#[track_caller]
pub fn metric_in(page: &str, name: &str) -> f64 {
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    let parsed = value.and_then(|value| value.parse().ok());
    parsed.unwrap_or_else(|| panic!("no metric {name} in\n{page}"))
}

fn addresses(published: &Path) -> Option<(SocketAddr, SocketAddr)> {
    let text = std::fs::read(published).ok()?;
    let addresses: Value = serde_json::from_slice(&text).ok()?;
    let address = |name: &str| addresses[name].as_str()?.parse().ok();
    Some((address("client_addr")?, address("peer_addr")?))
}
