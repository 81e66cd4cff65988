//! `rondo dev`: a local cluster. Each node is a process of its own with its own data directory.

pub(crate) mod arguments;
mod change;
mod control;
mod demo;
mod local;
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
use self::control::{Asked, ControlSocket, Question, Reply, socket_path};
use self::local::{LocalCluster, existing_nodes};
use self::network::Network;
use self::ports::{Ports, node_name};
use self::process::LocalNode;
use self::regions::Regions;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// Number of nodes of a new cluster, in each of its regions.
const NODES: u8 = 3;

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
    let regions = Regions::of_cluster(args)?;
    let numbers = node_numbers(args, regions.as_ref().map_or(1, Regions::count))?;
    let ports = numbers.into_iter().map(|number| Ports::of_node(base_port, number));
    let ports = ports.collect::<Result<Vec<_>, _>>()?;
    ports.iter().try_for_each(Ports::check_free)?;
    // Signals are handled before the first node starts.
    let mut stop = Stop::new()?;
    let control = ControlSocket::open(socket_path(base_port))?;
    let directory = Directory::new(args.data_dir.as_deref())?;
    let secret = secret_file(&directory.path())?;
    regions.iter().try_for_each(|regions| regions.save(&directory.path()))?;
    let mut cluster = LocalCluster::new(&directory.path(), &secret, base_port);
    let round_trip = regions.as_ref().map_or(Duration::ZERO, |regions| regions.round_trip);
    cluster.network = (!args.direct).then(|| Network::new(round_trip));
    cluster.regions = regions;
    cluster.extend(&ports)?;
    let result = tokio::select! {
        biased;
        () = stop.asked() => Err(Failure::Failed("interrupted".into())),
        result = work(args, &mut cluster, &directory) => result,
    };
    let result = match result {
        Ok(()) if !args.exit => tokio::select! {
            biased;
            () = stop.asked() => Ok(()),
            result = keep_running(&mut cluster, &control) => result,
        },
        result => result,
    };
    cluster.stop().await;
    directory.end(result)
}

/// The numbers of the nodes to start: those that have data already, or the first ones.
fn node_numbers(args: &DevArgs, regions: u8) -> Result<Vec<u8>, Failure> {
    let new = || Ok((1..=args.nodes.unwrap_or(NODES * regions)).collect());
    let Some(directory) = &args.data_dir else { return new() };
    let existing = existing_nodes(directory);
    match args.nodes {
        _ if existing.is_empty() => new(),
        Some(nodes) if usize::from(nodes) != existing.len() => Err(other_number(nodes, directory, &existing)),
        _ => Ok(existing),
    }
}

/// The number of nodes of an existing cluster changes only while it runs, because its data has to move.
fn other_number(wanted: u8, directory: &Path, existing: &[u8]) -> Failure {
    let names: Vec<_> = existing.iter().map(|&number| node_name(number)).collect();
    let is_more = usize::from(wanted) > existing.len();
    let change = if is_more { "`rondo dev add`" } else { "`rondo dev remove` (N nodes must remain)" };
    Failure::Usage(format!(
        "--nodes {wanted}: the cluster in {} has {} ({}). Start it without --nodes, then use {change}; or \
         use another --data-dir for a new cluster",
        directory.display(),
        counted(names.len(), "node", "nodes"),
        names.join(", "),
    ))
}

async fn work(args: &DevArgs, cluster: &mut LocalCluster, directory: &Directory) -> Result<(), Failure> {
    print(&format!("Console: {}/ui/", cluster.nodes[0].endpoint))?;
    print(&format!(
        "starting {}, data and logs in {}",
        counted(cluster.nodes.len(), "node", "nodes"),
        directory.path().display()
    ))?;
    cluster.start().await?;
    print(&cluster.table())?;
    if let Some(regions) = &cluster.regions {
        print(&format!("A round trip between two regions takes {} ms.", regions.round_trip.as_millis()))?;
    }
    if args.demo {
        demo::run(cluster).await?;
    }
    if !args.exit {
        print(&transcript::to_try(cluster))?;
    }
    Ok(())
}

/// Reports nodes that exit, and answers the questions of other `rondo dev` processes. Only returns after an error.
async fn keep_running(cluster: &mut LocalCluster, control: &ControlSocket) -> Result<(), Failure> {
    loop {
        tokio::select! {
            biased;
            (index, status) = cluster.next_end() => print(&cluster.on_end(index, status).await?)?,
            stream = control.accept() => {
                if let Some(asked) = Asked::read(stream).await {
                    let reply = answer(cluster, &asked.question).await?;
                    asked.reply(&reply).await;
                }
            }
        }
    }
}

async fn answer(cluster: &mut LocalCluster, question: &Question) -> Result<Reply, Failure> {
    let address = |node: &LocalNode| (node.name.clone(), node.endpoint.to_string());
    let done = |result: Result<(), Failure>| result.map(|()| Vec::new()).map_err(|failure| failure.message().into());
    Ok(match question {
        Question::Nodes => Ok(cluster.nodes.iter().map(address).collect()),
        Question::Cut(names) => done(cluster.cut(names)),
        Question::Heal => {
            cluster.heal();
            Ok(Vec::new())
        }
        Question::Kill(name) => done(cluster.kill(name).await),
        Question::Start(name) => {
            let started = cluster.start_again(name).await;
            if started.is_ok() {
                print(&format!("{name} is running again\n{}", cluster.table()))?;
            }
            done(started)
        }
        Question::Add => match cluster.add().await {
            Ok(node) => {
                print(&format!("{} has joined the cluster: {}", node.name, node.endpoint))?;
                Ok(vec![address(node)])
            }
            Err(failure) => Err(failure.message().into()),
        },
    })
}

/// Receives Ctrl-C and SIGTERM.
struct Stop {
    interrupt: Signal,
    terminate: Signal,
}

impl Stop {
    fn new() -> Result<Self, Failure> {
        let listen = |kind| signal(kind).map_err(|e| Failure::Failed(format!("cannot listen for signals: {e}")));
        Ok(Self { interrupt: listen(SignalKind::interrupt())?, terminate: listen(SignalKind::terminate())? })
    }

    async fn asked(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
        }
    }
}

/// The directory for the nodes' data and logs.
enum Directory {
    /// A directory of the user, which is kept.
    Kept(PathBuf),
    /// Removed at the end, but kept after a failure, because the logs show the cause.
    Temporary(TempDir),
}

impl Directory {
    fn new(path: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = path else {
            let made = tempfile::Builder::new().prefix("rondo-dev-").tempdir();
            let failed = |e| Failure::Failed(format!("cannot create a temporary directory: {e} (try --data-dir)"));
            return made.map(Self::Temporary).map_err(failed);
        };
        let failed = |e| Failure::Failed(format!("{}: cannot create the data directory: {e}", path.display()));
        fs::create_dir_all(path).map_err(failed)?;
        fs::canonicalize(path).map(Self::Kept).map_err(failed)
    }

    fn path(&self) -> PathBuf {
        match self {
            Self::Kept(path) => path.clone(),
            Self::Temporary(directory) => directory.path().into(),
        }
    }

    fn end(self, result: Result<(), Failure>) -> Result<(), Failure> {
        match (self, result) {
            (Self::Temporary(directory), Err(Failure::Failed(why))) => {
                let path = directory.keep();
                Err(Failure::Failed(format!("{why}\ndata and logs are kept in {}", path.display())))
            }
            (_, result) => result,
        }
    }
}

/// Returns the cluster secret file. A file of an earlier run in the same directory is used again.
fn secret_file(directory: &Path) -> Result<PathBuf, Failure> {
    let path = directory.join("cluster-secret");
    rondo_config::ClusterSecret::make(&path, &super::secret::random()?).map(|_| path).map_err(super::secret::failed)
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
            let directory = Directory::new(None).unwrap();
            let path = directory.path();
            let result = directory.end(result);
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
