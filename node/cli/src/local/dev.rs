//! `rondo dev`: runs a cluster on this machine. Each node is a child process with its own data directory.
//!
//! Without a subcommand, this process is the *supervisor*: it starts the nodes, runs the demo if asked to, and watches
//! the nodes until Ctrl-C. A subcommand such as `rondo dev add` runs in another process (`change.rs`), and sends its
//! request to the supervisor over a Unix socket (`control.rs`).

pub(crate) mod arguments;
mod change;
mod cluster;
mod control;
mod demo;
mod network;
mod ports;
mod process;
mod regions;
mod transcript;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rondo_text::counted;
use tempfile::TempDir;
use tokio::signal::unix::{Signal, SignalKind, signal};

use self::arguments::{DevArgs, DevCommand};
use self::cluster::{LocalCluster, existing_nodes};
use self::control::{ControlRequest, ControlResponse, ControlSocket, IncomingRequest, socket_path};
use self::network::Network;
use self::ports::{Ports, node_name};
use self::process::LocalNode;
use self::regions::Regions;
use super::secret;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// The default size of a new cluster. A cluster without regions counts as one region.
const NODES_PER_REGION: u8 = 3;

pub(crate) async fn run(args: &DevArgs) -> Result<(), Failure> {
    match &args.command {
        None => run_cluster(args).await,
        Some(DevCommand::Add(base)) => change::add(base.port).await,
        Some(DevCommand::Remove { name, base }) => change::remove(base.port, name).await,
        Some(DevCommand::Start { name, base }) => change::start(base.port, name).await,
        Some(DevCommand::Kill { name, base }) => change::kill(base.port, name).await,
        Some(DevCommand::Cut { names, base }) => change::cut(base.port, names).await,
        Some(DevCommand::Heal(base)) => change::heal(base.port).await,
    }
}

async fn run_cluster(args: &DevArgs) -> Result<(), Failure> {
    let base_port = args.base.port;
    let regions = Regions::from_args(args)?;
    let region_count = regions.as_ref().map_or(1, Regions::count);
    let numbers = node_numbers(args, region_count)?;
    let ports = free_ports(base_port, &numbers)?;

    // Install the handlers before the first node starts, so that Ctrl-C always reaches the cleanup below.
    let mut stop_signals = StopSignals::new()?;
    let control = ControlSocket::open(socket_path(base_port))?;

    let directory = ClusterDirectory::new(args.data_dir.as_deref())?;
    let secret = secret_file(&directory.path())?;
    if let Some(regions) = &regions {
        regions.save(&directory.path())?;
    }

    let mut cluster = LocalCluster::new(&directory.path(), &secret, base_port);
    if !args.direct {
        // The nodes' traffic goes through a relay in this process, which can delay it and cut links.
        let round_trip = regions.as_ref().map_or(Duration::ZERO, |regions| regions.round_trip);
        cluster.network = Some(Network::new(round_trip));
    }
    cluster.regions = regions;
    cluster.extend(&ports)?;

    // A signal during the start or the demo is a failure. Afterwards, it is the normal way to stop.
    let mut result = tokio::select! {
        biased;
        () = stop_signals.received() => Err(Failure::Failed("interrupted".into())),
        result = start_and_show(args, &mut cluster, &directory) => result,
    };
    if result.is_ok() && !args.exit {
        result = tokio::select! {
            biased;
            () = stop_signals.received() => Ok(()),
            result = supervise(&mut cluster, &control) => result,
        };
    }

    cluster.stop().await;
    directory.finish(result)
}

/// Returns the numbers of the nodes to start: those that already have data in `--data-dir`, or else 1, 2, 3 and so on.
fn node_numbers(args: &DevArgs, region_count: u8) -> Result<Vec<u8>, Failure> {
    if let Some(directory) = &args.data_dir {
        let existing = existing_nodes(directory);
        if !existing.is_empty() {
            // A cluster changes its size only while it runs, because data has to move.
            if let Some(wanted) = args.nodes
                && usize::from(wanted) != existing.len()
            {
                return Err(node_count_mismatch(wanted, directory, &existing));
            }
            return Ok(existing);
        }
    }

    let count = args.nodes.unwrap_or(NODES_PER_REGION * region_count);
    Ok((1..=count).collect())
}

/// Returns the error for a `--nodes` that differs from the size of the cluster in `directory`.
fn node_count_mismatch(wanted: u8, directory: &Path, existing: &[u8]) -> Failure {
    let names: Vec<_> = existing.iter().map(|&number| node_name(number)).collect();
    let wants_more = usize::from(wanted) > existing.len();
    let change = if wants_more { "`rondo dev add`" } else { "`rondo dev remove` (N nodes must remain)" };

    Failure::Usage(format!(
        "--nodes {wanted}: the cluster in {} has {} ({}). Start it without --nodes, then use {change}; or \
         use another --data-dir for a new cluster",
        directory.display(),
        counted(names.len(), "node", "nodes"),
        names.join(", "),
    ))
}

/// Returns the ports of the nodes with these numbers. Fails if any of them is in use.
fn free_ports(base_port: u16, numbers: &[u8]) -> Result<Vec<Ports>, Failure> {
    let mut all_ports = Vec::new();
    for &number in numbers {
        all_ports.push(Ports::of_node(base_port, number)?);
    }

    for ports in &all_ports {
        ports.check_free()?;
    }
    Ok(all_ports)
}

/// Starts the nodes and shows them to the user, with the demo if `--demo` is given.
async fn start_and_show(
    args: &DevArgs,
    cluster: &mut LocalCluster,
    directory: &ClusterDirectory,
) -> Result<(), Failure> {
    print(&format!("Console: {}/ui/", cluster.nodes[0].endpoint))?;
    let nodes = counted(cluster.nodes.len(), "node", "nodes");
    print(&format!("starting {}, data and logs in {}", nodes, directory.path().display()))?;

    cluster.start().await?;

    print(&cluster.table())?;
    if let Some(regions) = &cluster.regions {
        print(&format!("A round trip between two regions takes {} ms.", regions.round_trip.as_millis()))?;
    }

    if args.demo {
        demo::run(cluster).await?;
    }
    if !args.exit {
        print(&transcript::commands_to_try(cluster))?;
    }
    Ok(())
}

/// Reports nodes that exit, and serves the requests of subcommands, one at a time. Returns only after an error.
async fn supervise(cluster: &mut LocalCluster, control: &ControlSocket) -> Result<(), Failure> {
    loop {
        tokio::select! {
            biased;
            (index, status) = cluster.next_exit() => {
                let message = cluster.on_exit(index, status).await?;
                print(&message)?;
            }
            stream = control.accept() => {
                if let Some(incoming) = IncomingRequest::read(stream).await {
                    let response = handle(cluster, &incoming.request).await?;
                    incoming.respond(&response).await;
                }
            }
        }
    }
}

/// Carries out the request of a subcommand. If the request fails, the response says so. An `Err` means that the
/// supervisor itself cannot print, and ends it.
async fn handle(cluster: &mut LocalCluster, request: &ControlRequest) -> Result<ControlResponse, Failure> {
    let response = match request {
        ControlRequest::Nodes => Ok(cluster.nodes.iter().map(name_and_endpoint).collect()),
        ControlRequest::Cut(names) => empty_response(cluster.cut(names)),
        ControlRequest::Heal => {
            cluster.heal();
            Ok(Vec::new())
        }
        ControlRequest::Kill(name) => empty_response(cluster.kill(name).await),
        ControlRequest::Start(name) => {
            let started = cluster.restart_by_name(name).await;
            if started.is_ok() {
                print(&format!("{name} is running again\n{}", cluster.table()))?;
            }
            empty_response(started)
        }
        ControlRequest::Add => match cluster.add().await {
            Ok(node) => {
                print(&format!("{} has joined the cluster: {}", node.name, node.endpoint))?;
                Ok(vec![name_and_endpoint(node)])
            }
            Err(failure) => Err(failure.message().into()),
        },
    };
    Ok(response)
}

fn name_and_endpoint(node: &LocalNode) -> (String, String) {
    (node.name.clone(), node.endpoint.to_string())
}

/// Returns the response to a request that lists no nodes if it succeeds.
fn empty_response(result: Result<(), Failure>) -> ControlResponse {
    match result {
        Ok(()) => Ok(Vec::new()),
        Err(failure) => Err(failure.message().into()),
    }
}

/// Receives Ctrl-C and SIGTERM.
struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    fn new() -> Result<Self, Failure> {
        let failed = |e| Failure::Failed(format!("cannot listen for signals: {e}"));
        let interrupt = signal(SignalKind::interrupt()).map_err(failed)?;
        let terminate = signal(SignalKind::terminate()).map_err(failed)?;
        Ok(Self { interrupt, terminate })
    }

    /// Waits for either signal.
    async fn received(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The directory for the nodes' data and logs.
enum ClusterDirectory {
    /// The user's `--data-dir`, which is never removed.
    Kept(PathBuf),

    /// A directory that is removed at the end. It is kept after a failure, because the logs show the cause.
    Temporary(TempDir),
}

impl ClusterDirectory {
    fn new(data_dir: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = data_dir else {
            let failed = |e| Failure::Failed(format!("cannot create a temporary directory: {e} (try --data-dir)"));
            let temporary = tempfile::Builder::new().prefix("rondo-dev-").tempdir().map_err(failed)?;
            return Ok(Self::Temporary(temporary));
        };

        let failed = |e| Failure::Failed(format!("{}: cannot create the data directory: {e}", path.display()));
        fs::create_dir_all(path).map_err(failed)?;
        let absolute = fs::canonicalize(path).map_err(failed)?;
        Ok(Self::Kept(absolute))
    }

    fn path(&self) -> PathBuf {
        match self {
            Self::Kept(path) => path.clone(),
            Self::Temporary(directory) => directory.path().into(),
        }
    }

    /// Passes the result of the command on. Removes a temporary directory, or after a failure adds its path to the
    /// message.
    fn finish(self, result: Result<(), Failure>) -> Result<(), Failure> {
        match (self, result) {
            (Self::Temporary(directory), Err(Failure::Failed(why))) => {
                let path = directory.keep();
                Err(Failure::Failed(format!("{why}\ndata and logs are kept in {}", path.display())))
            }
            (_, result) => result,
        }
    }
}

/// Returns the path of the cluster secret. Creates the file, unless an earlier run has left one in the directory.
fn secret_file(directory: &Path) -> Result<PathBuf, Failure> {
    let path = directory.join("cluster-secret");
    let random = secret::random_bytes()?;
    rondo_config::ClusterSecret::make(&path, &random).map_err(secret::to_failure)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_made_once_and_is_one_that_nodes_take() {
        let directory = tempfile::tempdir().unwrap();
        let path = secret_file(directory.path()).unwrap();
        let first = rondo_config::ClusterSecret::read(&path).unwrap();
        assert_eq!(secret_file(directory.path()).unwrap(), path);
        assert!(rondo_config::ClusterSecret::read(&path).unwrap() == first);
        assert_eq!(first.as_bytes().len(), 64);
    }

    #[test]
    fn a_directory_keeps_its_number_of_nodes() {
        let directory = tempfile::tempdir().unwrap();
        let numbers = |nodes| {
            let base = arguments::BasePort { port: 7700 };
            let data_dir = Some(directory.path().into());
            node_numbers(
                &DevArgs {
                    command: None,
                    nodes,
                    regions: None,
                    delay: None,
                    direct: false,
                    data_dir,
                    base,
                    demo: false,
                    exit: false,
                },
                1,
            )
        };
        assert_eq!(numbers(Some(5)).unwrap(), [1, 2, 3, 4, 5], "nothing is there yet");
        for name in ["n1", "n2", "n4"] {
            fs::create_dir(directory.path().join(name)).unwrap();
        }
        assert_eq!((numbers(None).unwrap(), numbers(Some(3)).unwrap()), (vec![1, 2, 4], vec![1, 2, 4]));
        for (nodes, change) in [(5, "`rondo dev add`"), (1, "`rondo dev remove`")] {
            let Err(Failure::Usage(why)) = numbers(Some(nodes)) else { panic!("{nodes} nodes are started") };
            let place =
                format!("--nodes {nodes}: the cluster in {} has 3 nodes (n1, n2, n4)", directory.path().display());
            assert!(why.starts_with(&place) && why.contains(change) && why.contains("another --data-dir"), "{why}");
        }
    }

    #[test]
    fn logs_outlive_a_failure_and_nothing_else() {
        let ended = |result| {
            let directory = ClusterDirectory::new(None).unwrap();
            let path = directory.path();
            let result = directory.finish(result);
            (path, result)
        };
        assert!(!ended(Ok(())).0.exists());
        assert!(!ended(Err(Failure::ClosedPipe)).0.exists());
        let (path, result) = ended(Err(Failure::Failed("no".into())));
        let Err(Failure::Failed(why)) = result else { panic!("still a failure") };
        assert!(path.exists() && why == format!("no\ndata and logs are kept in {}", path.display()));
        fs::remove_dir_all(path).unwrap();
    }
}
