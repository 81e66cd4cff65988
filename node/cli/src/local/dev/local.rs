//! The nodes of a local cluster: those that it began with, those that were added, and those that have left.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::thread::available_parallelism;
use std::time::Duration;

use rondo_api::Cluster;
use rondo_client::Endpoint;
use rondo_text::counted;
use tokio::time::{Instant, sleep};

use super::network::Network;
use super::ports::{NODES_MAX, Ports, node_name};
use super::process::{LocalNode, Shared};
use super::regions::Regions;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::table;

/// Interval between two checks of the processes.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How long the other nodes may still take a node for a member after it has left. They know within milliseconds.
const KNOWN_WITHIN: Duration = Duration::from_secs(5);
/// How long a node may take to end after a signal.
const ENDED_WITHIN: Duration = Duration::from_secs(5);

/// The default N, as in any other cluster.
const N: usize = 3;

/// The nodes of the local cluster.
#[derive(Debug)]
pub(super) struct LocalCluster {
    pub(super) nodes: Vec<LocalNode>,
    pub(super) base_port: u16,
    pub(super) regions: Option<Regions>,
    /// `None` if the nodes connect to each other directly.
    pub(super) network: Option<Network>,
    directory: PathBuf,
    secret: PathBuf,
}

impl LocalCluster {
    /// Creates a cluster without nodes.
    pub(super) fn new(directory: &Path, secret: &Path, base_port: u16) -> Self {
        let (directory, secret) = (directory.into(), secret.into());
        Self { nodes: Vec::new(), base_port, regions: None, network: None, directory, secret }
    }

    /// Adds nodes without starting them.
    pub(super) fn extend(&mut self, ports: &[Ports]) -> Result<(), Failure> {
        let peers = self.nodes.iter().map(|node| node.peer).chain(ports.iter().map(|ports| ports.peer));
        let shared = self.shared(peers.map(|peer| peer.to_string()).collect());
        for ports in ports {
            let region = self.regions.as_ref().map(|regions| regions.of(ports.number));
            self.network.iter_mut().try_for_each(|network| network.attach(ports, region, &self.directory))?;
            self.nodes.push(LocalNode::new(ports, region, &shared));
        }
        Ok(())
    }

    /// `peers`: the peer addresses of all nodes.
    fn shared(&self, peers: Vec<String>) -> Shared {
        Shared {
            directory: self.directory.clone(),
            secret: self.secret.clone(),
            seeds: peers.join(","),
            is_relayed: self.network.is_some(),
            nodes: peers.len(),
            n: peers.len().min(N),
            worker_threads: available_parallelism().map_or(1, |cores| cores.get().div_ceil(peers.len())),
        }
    }

    /// Starts every node and waits until all are ready.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        // The next `rondo dev` in this directory starts the nodes that have a directory, so all of them get one first.
        self.nodes.iter().try_for_each(LocalNode::create_directory)?;
        self.nodes.iter_mut().try_for_each(LocalNode::spawn)?;
        for node in &mut self.nodes {
            node.ready().await?;
        }
        Ok(())
    }

    /// Restarts a node and waits until it is ready.
    pub(super) async fn restart(&mut self, index: usize) -> Result<(), Failure> {
        self.nodes[index].spawn()?;
        self.nodes[index].ready().await
    }

    fn index_of(&self, name: &str) -> Result<usize, Failure> {
        let index = self.nodes.iter().position(|node| node.name == name);
        index.ok_or_else(|| Failure::Failed(format!("this cluster has no node {name:?}")))
    }

    /// Cuts these nodes and regions off from the rest of the cluster.
    pub(super) fn cut(&self, names: &[String]) -> Result<(), Failure> {
        let direct = || Failure::Failed("links cannot be cut, because this cluster was started with --direct".into());
        let network = self.network.as_ref().ok_or_else(direct)?;
        let regions = self.regions.iter().flat_map(Regions::names);
        let known: Vec<&str> = self.nodes.iter().map(|node| &node.name).chain(regions).map(String::as_str).collect();
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            let known = known.join(", ");
            return Err(Failure::Failed(format!("this cluster has no node or region {name:?}; it has {known}")));
        }
        let is_named = |node: &LocalNode| [&node.name].into_iter().chain(&node.region).any(|name| names.contains(name));
        if self.nodes.iter().all(is_named) {
            return Err(Failure::Failed("that is the whole cluster: name only one side of the partition".into()));
        }
        network.relay.cut_together(names);
        Ok(())
    }

    /// Restores all links.
    pub(super) fn heal(&self) {
        self.network.iter().for_each(|network| network.relay.heal());
    }

    /// Kills the node with this name, and waits until its process has ended.
    pub(super) async fn kill(&mut self, name: &str) -> Result<(), Failure> {
        let index = self.index_of(name)?;
        if self.nodes[index].pid().is_none() {
            return Err(Failure::Failed(format!("{name} is not running")));
        }
        self.nodes[index].kill().await.map(drop)
    }

    /// Restarts the node with this name, if its process has ended.
    pub(super) async fn start_again(&mut self, name: &str) -> Result<(), Failure> {
        let index = self.index_of(name)?;
        // It would not become ready, and `rondo dev heal` would have to wait for it.
        if self.network.as_ref().is_some_and(|network| network.relay.is_cut_off(name)) {
            return Err(Failure::Failed(format!("{name} is cut off; run `rondo dev heal` first")));
        }
        if self.is_out(index, Duration::ZERO).await {
            return Err(Failure::Failed(format!("{name} is no longer a member; `rondo dev add` starts a new node")));
        }
        // A script may ask right after its `kill`, when the process still ends.
        let deadline = Instant::now() + ENDED_WITHIN;
        while self.nodes[index].ended().is_none() {
            let Some(pid) = self.nodes[index].pid() else { break };
            if Instant::now() > deadline {
                return Err(Failure::Failed(format!(
                    "{name} is still running as process {pid}; if it is suspended, `kill -CONT` resumes it"
                )));
            }
            sleep(CHECK_INTERVAL).await;
        }
        self.restart(index).await
    }

    /// Starts one more node, and waits until it has joined and is ready. A node that cannot join is removed again.
    pub(super) async fn add(&mut self) -> Result<&LocalNode, Failure> {
        let taken = existing_nodes(&self.directory);
        let number = (1..=NODES_MAX).find(|number| !taken.contains(number));
        let full = || Failure::Failed(format!("a local cluster is limited to {NODES_MAX} nodes"));
        let ports = Ports::of_node(self.base_port, number.ok_or_else(full)?)?;
        // The relay may still have the peer port, from a node that has left.
        if self.network.is_some() { ports.check_client_port() } else { ports.check_free() }?;
        self.extend(&[ports])?;
        let index = self.nodes.len() - 1;
        if let Err(failure) = self.nodes[index].begin().await {
            if self.is_out(index, KNOWN_WITHIN).await {
                // Either may have happened already: the first failure is the one to report.
                let _ = self.nodes[index].kill().await;
                let _ = self.remove(index);
            }
            return Err(failure);
        }
        Ok(&self.nodes[index])
    }

    /// Sends SIGTERM to all nodes, and SIGKILL to those that take too long.
    pub(super) async fn stop(&mut self) {
        self.nodes.iter().for_each(LocalNode::terminate);
        for node in &mut self.nodes {
            node.stopped().await;
        }
    }

    /// Waits until a node exits, and returns its index. Waits for ever if no node runs.
    pub(super) async fn next_end(&mut self) -> (usize, ExitStatus) {
        loop {
            let mut nodes = self.nodes.iter_mut().enumerate();
            if let Some(end) = nodes.find_map(|(index, node)| Some((index, node.ended()?))) {
                return end;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns a message about a node that has exited. If it has left the cluster, its data directory is removed.
    pub(super) async fn on_end(&mut self, index: usize, status: ExitStatus) -> Result<String, Failure> {
        let node = &self.nodes[index];
        let (name, end) = (node.name.clone(), format!("{} has exited: {status}\n{}", node.name, node.last_lines()));
        // A node that was stopped by a signal also exits with 0, and its data is still needed.
        if !status.success() || !self.is_out(index, KNOWN_WITHIN).await {
            return Ok(format!("{end}\nTo restart it, run `rondo dev start {name} --base-port {}`.", self.base_port));
        }
        self.remove(index)?;
        Ok(format!("{name} has left the cluster, which now has {}", counted(self.nodes.len(), "node", "nodes")))
    }

    /// Whether the other nodes say within this time that this one is not a member.
    async fn is_out(&self, index: usize, within: Duration) -> bool {
        let (name, deadline) = (&self.nodes[index].name, Instant::now() + within);
        let others: Vec<Endpoint> =
            self.nodes.iter().filter(|node| node.name != *name).map(|node| node.endpoint.clone()).collect();
        loop {
            let answer = fetch(&others, "/v1/cluster").await;
            let cluster = answer.and_then(|answer| Ok(answer.json::<Cluster>()?));
            if cluster.is_ok_and(|cluster| cluster.members.iter().all(|member| member.name != *name)) {
                return true;
            }
            if Instant::now() > deadline {
                return false;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn remove(&mut self, index: usize) -> Result<(), Failure> {
        let directory = self.nodes.remove(index).directory;
        let failed = |e| Failure::Failed(format!("{}: cannot remove the directory: {e}", directory.display()));
        fs::remove_dir_all(&directory).map_err(failed)
    }

    /// Returns a table of the nodes with their processes, addresses and directories.
    pub(super) fn table(&self) -> String {
        let row = |node: &LocalNode| {
            let pid = node.pid().map(|pid| pid.to_string()).unwrap_or_default();
            let rest = [pid, node.endpoint.to_string(), node.directory.display().to_string()];
            [node.name.clone()].into_iter().chain(node.region.clone()).chain(rest).collect::<Vec<_>>()
        };
        let mut titles = vec!["node", "region", "process", "client address", "data"];
        titles.retain(|title| *title != "region" || self.regions.is_some());
        table(&titles, &self.nodes.iter().map(row).collect::<Vec<_>>())
    }
}

/// The numbers of the nodes that have a data directory here.
pub(super) fn existing_nodes(directory: &Path) -> Vec<u8> {
    (1..=NODES_MAX).filter(|number| directory.join(node_name(*number)).is_dir()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_node_has_its_own_ports_and_directory_and_the_same_seeds() {
        let ports = [1, 2, 4].map(|number| Ports::of_node(7700, number).unwrap());
        let mut cluster = LocalCluster::new(Path::new("/d"), Path::new("/d/cluster-secret"), 7700);
        cluster.extend(&ports).unwrap();
        let line = cluster.nodes[1].arguments.join(" ");
        let expected = "server --exit-with-parent --name n2 --data-dir /d/n2 --client-addr 127.0.0.1:7710 --peer-addr \
                        127.0.0.1:7711 --advertise 127.0.0.1:7711 \
                        --seeds 127.0.0.1:7701,127.0.0.1:7711,127.0.0.1:7731 --bootstrap-expect 3 \
                        --cluster-secret-file /d/cluster-secret";
        assert_eq!(line, expected);
        assert!(cluster.table().lines().nth(3).unwrap().starts_with("n4"));
    }

    #[test]
    fn a_directory_says_which_nodes_there_are() {
        let directory = tempfile::tempdir().unwrap();
        for name in ["n1", "n3", "n17", "n2.left"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        fs::write(directory.path().join("n2"), "").unwrap();
        assert_eq!(existing_nodes(directory.path()), [1, 3]);
    }
}
