//! The cluster that `rondo dev` runs: starts, stops, adds and removes its nodes, and cuts the links between them.
//!
//! Each node has a number, from which its name, its ports and its data directory follow. The data directories are the
//! only record of which nodes exist: the next `rondo dev` in the same place starts one node for each of them.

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
use super::process::{CommonSettings, LocalNode};
use super::regions::Regions;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::table;

/// The pause between two checks of the processes, or of the membership.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// How long the other nodes may still list a node as a member after it has left. It usually takes milliseconds.
const DEPARTURE_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node may take to exit after a signal.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The default replication factor, as in any other cluster.
const DEFAULT_N: usize = 3;

/// The nodes of the local cluster, running or not.
#[derive(Debug)]
pub(super) struct LocalCluster {
    pub(super) nodes: Vec<LocalNode>,

    /// The client port of `n1`.
    pub(super) base_port: u16,

    pub(super) regions: Option<Regions>,

    /// Holds the *relay*, a proxy that listens on the nodes' peer ports, and can delay or cut their traffic. `None` if
    /// the nodes connect to each other directly.
    pub(super) network: Option<Network>,

    /// The parent of the nodes' data directories and logs.
    directory: PathBuf,

    secret_file: PathBuf,
}

impl LocalCluster {
    /// Creates a cluster without nodes.
    pub(super) fn new(directory: &Path, secret_file: &Path, base_port: u16) -> Self {
        Self {
            nodes: Vec::new(),
            base_port,
            regions: None,
            network: None,
            directory: directory.into(),
            secret_file: secret_file.into(),
        }
    }

    /// Adds nodes without starting them.
    pub(super) fn extend(&mut self, new_nodes: &[Ports]) -> Result<(), Failure> {
        let settings = self.common_settings(new_nodes);

        for ports in new_nodes {
            let region = self.regions.as_ref().map(|regions| regions.of_node(ports.number));
            if let Some(network) = &mut self.network {
                network.attach(ports, region, &self.directory)?;
            }
            self.nodes.push(LocalNode::new(ports, region, &settings));
        }
        Ok(())
    }

    /// Returns the settings for nodes that are about to be added. Every node, old or new, is a seed.
    fn common_settings(&self, new_nodes: &[Ports]) -> CommonSettings {
        let old_peers = self.nodes.iter().map(|node| node.peer);
        let new_peers = new_nodes.iter().map(|ports| ports.peer);
        let peers: Vec<String> = old_peers.chain(new_peers).map(|peer| peer.to_string()).collect();
        let node_count = peers.len();

        CommonSettings {
            directory: self.directory.clone(),
            secret_file: self.secret_file.clone(),
            seeds: peers.join(","),
            is_relayed: self.network.is_some(),
            node_count,
            n: node_count.min(DEFAULT_N),
            worker_threads: available_parallelism().map_or(1, |cores| cores.get().div_ceil(node_count)),
        }
    }

    /// Starts every node and waits until all are ready.
    pub(super) async fn start(&mut self) -> Result<(), Failure> {
        // Create all directories first. If this start fails halfway, the next `rondo dev` still finds every node.
        for node in &self.nodes {
            node.create_directory()?;
        }

        for node in &mut self.nodes {
            node.spawn()?;
        }

        for node in &mut self.nodes {
            node.wait_until_ready().await?;
        }
        Ok(())
    }

    /// Starts a node whose process has exited, and waits until it is ready.
    pub(super) async fn restart(&mut self, index: usize) -> Result<(), Failure> {
        let node = &mut self.nodes[index];
        node.spawn()?;
        node.wait_until_ready().await
    }

    fn index_of(&self, name: &str) -> Result<usize, Failure> {
        let index = self.nodes.iter().position(|node| node.name == name);
        index.ok_or_else(|| Failure::Failed(format!("this cluster has no node {name:?}")))
    }

    /// Cuts these nodes and regions off from the rest of the cluster, but not from each other.
    pub(super) fn cut(&self, names: &[String]) -> Result<(), Failure> {
        let Some(network) = &self.network else {
            return Err(Failure::Failed("links cannot be cut, because this cluster was started with --direct".into()));
        };

        let mut known: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
        if let Some(regions) = &self.regions {
            known.extend(regions.names().iter().map(String::as_str));
        }
        if let Some(name) = names.iter().find(|name| !known.contains(&name.as_str())) {
            let known = known.join(", ");
            return Err(Failure::Failed(format!("this cluster has no node or region {name:?}; it has {known}")));
        }

        if self.nodes.iter().all(|node| is_named(node, names)) {
            return Err(Failure::Failed("that is the whole cluster: name only one side of the partition".into()));
        }

        network.relay.cut_together(names);
        Ok(())
    }

    /// Restores all links.
    pub(super) fn heal(&self) {
        if let Some(network) = &self.network {
            network.relay.heal();
        }
    }

    /// Kills the node with this name, and waits until its process has exited.
    pub(super) async fn kill(&mut self, name: &str) -> Result<(), Failure> {
        let index = self.index_of(name)?;
        let node = &mut self.nodes[index];
        if node.pid().is_none() {
            return Err(Failure::Failed(format!("{name} is not running")));
        }

        node.kill().await?;
        Ok(())
    }

    /// `rondo dev start`: checks that the node can run again, and restarts it.
    pub(super) async fn restart_by_name(&mut self, name: &str) -> Result<(), Failure> {
        let index = self.index_of(name)?;

        // A node that is cut off would not become ready. Subcommands are served one at a time, so waiting for the node
        // would also block the `rondo dev heal` that reconnects it.
        if let Some(network) = &self.network
            && network.relay.is_cut_off(name)
        {
            return Err(Failure::Failed(format!("{name} is cut off; run `rondo dev heal` first")));
        }

        if self.is_non_member(index, Duration::ZERO).await {
            return Err(Failure::Failed(format!("{name} is no longer a member; `rondo dev add` starts a new node")));
        }

        // A script may send this request right after its own `kill`, while the old process is still exiting.
        let node = &mut self.nodes[index];
        let deadline = Instant::now() + EXIT_TIMEOUT;
        while node.take_exit_status().is_none()
            && let Some(pid) = node.pid()
        {
            if Instant::now() > deadline {
                return Err(Failure::Failed(format!(
                    "{name} is still running as process {pid}; if it is suspended, `kill -CONT` resumes it"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }

        self.restart(index).await
    }

    /// Starts one more node, and waits until it has joined and is ready. A node that cannot join is removed again.
    pub(super) async fn add(&mut self) -> Result<&LocalNode, Failure> {
        let ports = self.ports_for_new_node()?;
        self.extend(&[ports])?;
        let index = self.nodes.len() - 1;

        if let Err(failure) = self.nodes[index].create_and_start().await {
            // If the node has become a member despite the failure, it keeps its directory.
            if self.is_non_member(index, DEPARTURE_TIMEOUT).await {
                // The process may have exited, and the directory may not exist. Only the first failure is reported.
                let _ = self.nodes[index].kill().await;
                let _ = self.remove(index);
            }
            return Err(failure);
        }

        Ok(&self.nodes[index])
    }

    /// Returns the ports of the lowest unused node number, after checking that they are free.
    fn ports_for_new_node(&self) -> Result<Ports, Failure> {
        let taken = existing_nodes(&self.directory);
        let Some(number) = (1..=NODES_MAX).find(|number| !taken.contains(number)) else {
            return Err(Failure::Failed(format!("a local cluster is limited to {NODES_MAX} nodes")));
        };

        let ports = Ports::of_node(self.base_port, number)?;
        if self.network.is_some() {
            // The relay may still listen on the peer port, for a node with this number that has left.
            ports.check_client_port()?;
        } else {
            ports.check_free()?;
        }
        Ok(ports)
    }

    /// Sends SIGTERM to all nodes, and SIGKILL to those that take too long.
    pub(super) async fn stop(&mut self) {
        for node in &self.nodes {
            node.terminate();
        }

        for node in &mut self.nodes {
            node.wait_until_stopped().await;
        }
    }

    /// Waits until a node exits, and returns its index and exit status. Waits for ever if no node runs.
    pub(super) async fn next_exit(&mut self) -> (usize, ExitStatus) {
        loop {
            for (index, node) in self.nodes.iter_mut().enumerate() {
                if let Some(status) = node.take_exit_status() {
                    return (index, status);
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a message about a node that has exited. If it has left the cluster, its data directory is removed.
    pub(super) async fn on_exit(&mut self, index: usize, status: ExitStatus) -> Result<String, Failure> {
        let node = &self.nodes[index];
        let name = node.name.clone();
        let report = format!("{} has exited: {status}\n{}", node.name, node.log_tail());

        // The exit status is not enough: a node that was stopped by a signal also exits with 0, and needs its data.
        let has_left = status.success() && self.is_non_member(index, DEPARTURE_TIMEOUT).await;
        if !has_left {
            return Ok(format!(
                "{report}\nTo restart it, run `rondo dev start {name} --base-port {}`.",
                self.base_port
            ));
        }

        self.remove(index)?;
        Ok(format!("{name} has left the cluster, which now has {}", counted(self.nodes.len(), "node", "nodes")))
    }

    /// Whether another node confirms, within the timeout, that this node is not a member. Asks at least once.
    async fn is_non_member(&self, index: usize, timeout: Duration) -> bool {
        let name = &self.nodes[index].name;
        let deadline = Instant::now() + timeout;
        let other_nodes = self.nodes.iter().filter(|node| node.name != *name);
        let endpoints: Vec<Endpoint> = other_nodes.map(|node| node.endpoint.clone()).collect();

        loop {
            if let Ok(response) = fetch(&endpoints, "/v1/cluster").await
                && let Ok(cluster) = response.json::<Cluster>()
                && cluster.members.iter().all(|member| member.name != *name)
            {
                return true;
            }

            if Instant::now() > deadline {
                return false;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Forgets a node and deletes its data directory.
    fn remove(&mut self, index: usize) -> Result<(), Failure> {
        let directory = self.nodes.remove(index).directory;
        let failed = |e| Failure::Failed(format!("{}: cannot remove the directory: {e}", directory.display()));
        fs::remove_dir_all(&directory).map_err(failed)
    }

    /// Returns a table of the nodes with their processes, addresses and directories.
    pub(super) fn table(&self) -> String {
        let mut header = vec!["node"];
        if self.regions.is_some() {
            header.push("region");
        }
        header.extend(["process", "client address", "data"]);

        let rows: Vec<_> = self.nodes.iter().map(table_row).collect();
        table(&header, &rows)
    }
}

fn table_row(node: &LocalNode) -> Vec<String> {
    let mut row = vec![node.name.clone()];
    if let Some(region) = &node.region {
        row.push(region.clone());
    }

    let pid = node.pid().map(|pid| pid.to_string()).unwrap_or_default();
    row.extend([pid, node.endpoint.to_string(), node.directory.display().to_string()]);
    row
}

/// Whether `names` has the name of the node or of its region.
fn is_named(node: &LocalNode, names: &[String]) -> bool {
    names.contains(&node.name) || node.region.as_ref().is_some_and(|region| names.contains(region))
}

/// Returns the numbers of the nodes that have a data directory in `directory`.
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
