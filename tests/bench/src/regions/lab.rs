//! Nodes in several regions, with one worker each and a relay between them.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rondo_relay::Relay;
use tempfile::TempDir;

use crate::process::{Running, json, local, program, request_with};
use crate::{Result, Sizes};

pub(super) const ROUND_TRIP: Duration = Duration::from_millis(150);
pub(super) const LOCAL: &str = r#"{"r":"local-quorum","w":"local-quorum"}"#;
const WAIT_MAX: Duration = Duration::from_secs(600);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Lab {
    nodes: Vec<Node>,
    pub(super) relay: Relay,
    /// Variables of all nodes.
    pub(super) settings: Vec<(&'static str, String)>,
    port: u16,
    directory: TempDir,
}

struct Node {
    region: &'static str,
    front: SocketAddr,
    process: Option<Running>,
}

impl Lab {
    pub(super) fn new(sizes: &Sizes, round_trip: Duration, n: u8) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?;
        let settings = vec![("RONDO_WORKER_THREADS", "1".into()), ("RONDO_N", n.to_string())];
        Ok(Self { nodes: Vec::new(), relay: Relay::new(round_trip), settings, port: sizes.port, directory })
    }

    /// Three nodes in `eu`, then three in `us`, with N=6.
    pub(super) fn two_regions(sizes: &Sizes, partitions: u16) -> Result<Self> {
        let mut lab = Self::new(sizes, ROUND_TRIP, 6)?;
        lab.settings.push(("RONDO_PARTITIONS", partitions.to_string()));
        lab.add(&["eu", "eu", "eu", "us", "us", "us"]).map(|()| lab)
    }

    /// Starts a node in each of these regions, and waits until all are members.
    pub(super) fn add(&mut self, regions: &[&'static str]) -> Result<()> {
        let first = self.nodes.len();
        for (node, region) in (first..).zip(regions) {
            self.nodes.push(Node { region, front: self.relay.front(region, &self.data(node), 0)?, process: None });
        }
        (first..self.nodes.len()).try_for_each(|node| self.start(node))?;
        (first..self.nodes.len()).try_for_each(|node| self.ready(node))?;
        self.settled().map(drop)
    }

    pub(super) fn start(&mut self, node: usize) -> Result<()> {
        let seeds = Vec::from_iter(self.nodes.iter().map(|node| node.front.to_string())).join(",");
        let (Node { region, front, .. }, client, all) = (&self.nodes[node], self.client(node), self.nodes.len());
        let line = format!(
            "server --name n{node} --region {region} --client-addr {client} --peer-addr {} --advertise {front} \
             --seeds {seeds} --bootstrap-expect {all} --data-dir",
            local(client.port() + 1)
        );
        let mut command = Command::new(program("rondo")?);
        command.args(line.split(' ')).arg(self.data(node)).envs(self.settings.clone());
        self.nodes[node].process = Some(Running::start(command, &self.path(&format!("n{node}.log")))?);
        Ok(())
    }

    pub(super) fn ready(&mut self, node: usize) -> Result<()> {
        let client = self.client(node);
        self.nodes[node].process.as_mut().ok_or("the node does not run")?.until_ready(client)
    }

    pub(super) fn stop(&mut self, node: usize) {
        self.nodes[node].process = None;
    }

    /// Returns the seconds from the start of a node until it is ready.
    pub(super) fn time_start(&mut self, node: usize) -> Result<f64> {
        let began = Instant::now();
        self.start(node)?;
        self.ready(node).map(|()| began.elapsed().as_secs_f64())
    }

    pub(super) fn client(&self, node: usize) -> SocketAddr {
        local(self.port + 10 * node as u16)
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn data(&self, node: usize) -> PathBuf {
        self.path(&format!("n{node}"))
    }

    /// Runs a command on the first node.
    pub(super) fn rondo(&self, line: &str) -> Result<()> {
        let mut command = Command::new(program("rondo")?);
        command.args(line.split(' ')).env("RONDO_ENDPOINT", self.client(0).to_string()).current_dir(&self.directory);
        let output = command.output()?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    }

    /// Returns the status, or 0 without an answer. `request` is a method and a path, and `headers` begin with a line break.
    pub(super) fn ask(&self, node: usize, request: &str, headers: &str, body: &str) -> u16 {
        let answer = request_with(self.client(node), &format!("{request} HTTP/1.1{headers}"), body);
        answer.and_then(|answer| answer.split(' ').nth(1)?.parse().ok()).unwrap_or(0)
    }

    pub(super) fn set_bucket(&self, name: &str, properties: &str) -> Result<()> {
        match self.ask(0, &format!("PUT /v1/buckets/{name}"), "", properties) {
            200 | 202 => Ok(()),
            status => Err(format!("{properties} for the bucket {name}: {status}").into()),
        }
    }

    /// Waits until a node sees this many members in a state.
    pub(super) fn until_seen(&self, node: usize, state: &str, count: usize) -> Result<f64> {
        until(&format!("{count} members that are {state}"), || {
            let cluster = json(self.client(node), "/v1/cluster").unwrap_or_default();
            let members = cluster["members"].as_array().into_iter().flatten();
            members.filter(|member| member["state"] == state).count() == count
        })
    }

    /// Waits until all members are up, and nothing moves.
    pub(super) fn settled(&self) -> Result<f64> {
        (0..self.nodes.len()).try_for_each(|node| self.until_seen(node, "up", self.nodes.len()).map(drop))?;
        until("the end of the moves", || {
            json(self.client(0), "/v1/cluster").is_ok_and(|cluster| cluster["moving"] == false)
        })
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // The data is not needed again, and clean stops take time.
        self.nodes.drain(..).filter_map(|node| node.process).for_each(|process| drop(process.kill()));
    }
}

/// Returns the seconds until the condition holds.
pub(super) fn until(what: &str, holds: impl Fn() -> bool) -> Result<f64> {
    let began = Instant::now();
    while !holds() {
        if began.elapsed() > WAIT_MAX {
            return Err(format!("waited {WAIT_MAX:?} for {what}").into());
        }
        thread::sleep(CHECK_INTERVAL);
    }
    Ok(began.elapsed().as_secs_f64())
}

/// Lets clients share numbered jobs. Returns the results, client by client.
pub(super) fn in_parallel<T: Send>(clients: usize, jobs: usize, job: impl Fn(usize) -> T + Sync) -> Vec<T> {
    thread::scope(|scope| {
        let job = &job;
        let client = |first| scope.spawn(move || (first..jobs).step_by(clients).map(job).collect::<Vec<_>>());
        let clients: Vec<_> = (0..clients).map(client).collect();
        clients.into_iter().flat_map(|client| client.join().expect("invariant: a job does not panic")).collect()
    })
}

/// Returns the result, and its time in round trips.
pub(super) fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let began = Instant::now();
    (work(), began.elapsed().div_duration_f64(ROUND_TRIP))
}

/// Returns "3 of 80".
pub(super) fn share(cases: impl IntoIterator<Item = bool>) -> String {
    let cases = Vec::from_iter(cases);
    format!("{} of {}", cases.iter().filter(|case| **case).count(), cases.len())
}
