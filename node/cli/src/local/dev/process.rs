//! A node of a local cluster as a child process.

use std::fs::{self, OpenOptions};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rondo_client::{Endpoint, Request};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::ports::{Ports, node_name};
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// Time limit for a node to become ready. It takes a second or two, and longer on a busy machine.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// Interval between two requests to `/readyz`.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How long a node may drain before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// Number of log lines that are shown when a node fails.
const LOG_LINES: usize = 15;
/// Variables of the user's environment that the nodes do not inherit, because all nodes would get the same value.
const NOT_INHERITED: [&str; 6] =
    ["RONDO_CONFIG", "RONDO_ADVERTISE", "RONDO_ADVERTISE_CLIENT", "RONDO_ZONE", "RONDO_REGION", "KUBERNETES_NODE_NAME"];
/// So few partitions move at once, and `rondo spread` takes seconds. With 1,024, even empty ones take minutes over a slow link.
const PARTITIONS_WITH_REGIONS: u16 = 32;
/// Names that no page on the internet can have. Containers reach their host under `.internal`.
const ALLOWED_HOSTS: &str = "localhost,*.localhost,*.localdomain,*.internal,*.test";

/// What the nodes of a local cluster have in common.
#[derive(Clone, Debug)]
pub(super) struct Shared {
    /// The directory with the nodes' data directories and logs.
    pub(super) directory: PathBuf,
    /// The file with the cluster's secret.
    pub(super) secret: PathBuf,
    /// Peer addresses, separated by commas.
    pub(super) seeds: String,
    /// Whether the nodes reach each other through the relay.
    pub(super) is_relayed: bool,
    /// Number of nodes. If there is no cluster yet, they found it together.
    pub(super) nodes: usize,
    /// Replicas of each key: 3, as far as there are nodes.
    pub(super) n: usize,
    /// Worker threads of each node. The nodes share the machine's cores.
    pub(super) worker_threads: usize,
}

/// A node and its process.
#[derive(Debug)]
pub(super) struct LocalNode {
    pub(super) name: String,
    pub(super) endpoint: Endpoint,
    pub(super) region: Option<String>,
    /// The address for the other nodes.
    pub(super) peer: SocketAddr,
    pub(super) directory: PathBuf,
    log: PathBuf,
    pub(super) arguments: Vec<String>,
    /// Replicas of each key. Only the founding of the cluster uses it.
    n: usize,
    worker_threads: usize,
    child: Option<Child>,
}

impl LocalNode {
    pub(super) fn new(ports: &Ports, region: Option<&str>, shared: &Shared) -> Self {
        let name = node_name(ports.number);
        let data = shared.directory.join(&name);
        // The relay has the peer port. It finds the port that the system gives the node in its data directory.
        let listens_at = if shared.is_relayed { SocketAddr::new(ports.peer.ip(), 0) } else { ports.peer };
        let arguments = [
            ("--name", name.clone()),
            ("--data-dir", data.display().to_string()),
            ("--client-addr", ports.client.to_string()),
            ("--peer-addr", listens_at.to_string()),
            ("--advertise", ports.peer.to_string()),
            ("--seeds", shared.seeds.clone()),
            ("--bootstrap-expect", shared.nodes.to_string()),
            ("--cluster-secret-file", shared.secret.display().to_string()),
        ];
        let flags = arguments.into_iter().flat_map(|(flag, value)| [flag.to_string(), value]);
        let flags = flags.chain(region.map(|region| format!("--region={region}")));
        let arguments = ["server", "--exit-with-parent"].map(String::from).into_iter().chain(flags).collect();
        let endpoint = ports.client.to_string().parse().expect("invariant: an address with a port is an endpoint");
        let log = shared.directory.join(format!("{name}.log"));
        let (n, worker_threads) = (shared.n, shared.worker_threads);
        Self {
            name,
            endpoint,
            region: region.map(String::from),
            peer: ports.peer,
            directory: data,
            log,
            arguments,
            n,
            worker_threads,
            child: None,
        }
    }

    /// Creates the data directory. `rondo dev` takes the directories that exist for the nodes of the cluster.
    pub(super) fn create_directory(&self) -> Result<(), Failure> {
        let failed =
            |e| Failure::Failed(format!("{}: cannot create the data directory: {e}", self.directory.display()));
        fs::create_dir_all(&self.directory).map_err(failed)
    }

    /// Starts a node that was added, and waits until it is ready.
    pub(super) async fn begin(&mut self) -> Result<(), Failure> {
        self.create_directory()?;
        self.spawn()?;
        self.ready().await
    }

    /// Starts the process. Does not wait.
    pub(super) fn spawn(&mut self) -> Result<(), Failure> {
        let failed =
            |what: &str, e: std::io::Error| Failure::Failed(format!("{} cannot be started: {what}: {e}", self.name));
        let program = std::env::current_exe().map_err(|e| failed("the program was not found", e))?;
        let log = OpenOptions::new().create(true).append(true).open(&self.log);
        let log = log.map_err(|e| failed(&self.log.display().to_string(), e))?;
        let errors = log.try_clone().map_err(|e| failed(&self.log.display().to_string(), e))?;
        let mut command = Command::new(program);
        for variable in NOT_INHERITED {
            command.env_remove(variable);
        }
        let defaults = [
            ("RONDO_ALLOWED_HOSTS", ALLOWED_HOSTS.into()),
            ("RONDO_N", self.n.to_string()),
            ("RONDO_WORKER_THREADS", self.worker_threads.to_string()),
            ("RONDO_BACKUP_TARGET", self.directory.with_file_name("backups").display().to_string()),
        ];
        let partitions = self.region.as_ref().map(|_| ("RONDO_PARTITIONS", PARTITIONS_WITH_REGIONS.to_string()));
        for (variable, value) in defaults.into_iter().chain(partitions) {
            if std::env::var_os(variable).is_none() {
                command.env(variable, value);
            }
        }
        command.args(&self.arguments);
        // Ctrl-C signals the terminal's whole process group. The nodes get groups of their own, so that only `rondo
        // dev` stops them.
        command.stdin(Stdio::piped()).stdout(log).stderr(errors).process_group(0).kill_on_drop(true);
        self.child = Some(command.spawn().map_err(|e| failed("cannot create a process", e))?);
        Ok(())
    }

    /// Waits until the node accepts requests.
    pub(super) async fn ready(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + READY_WITHIN;
        let client = connect(std::slice::from_ref(&self.endpoint))?.with_attempt_timeout(READY_WITHIN);
        loop {
            if let Some(status) = self.ended() {
                return Err(self.failed(&format!("has exited: {status}")));
            }
            let why = match client.send_once(&Request::get("/readyz")).await {
                Ok(answer) if answer.status.is_success() => return Ok(()),
                Ok(answer) => answer.error().to_string(),
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline {
                return Err(self.failed(&format!("is not ready after {} s: {why}", READY_WITHIN.as_secs())));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn failed(&self, what: &str) -> Failure {
        Failure::Failed(format!("{} {what}\n{}", self.name, self.last_lines()))
    }

    /// Returns the exit status once after the process has exited.
    pub(super) fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        self.child = None;
        Some(status)
    }

    /// Returns the end of the node's log.
    pub(super) fn last_lines(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        format!("the last lines of {}:\n{}", self.log.display(), tail(&String::from_utf8_lossy(&log), LOG_LINES))
    }

    /// Returns the id of the process, or `None` if it has exited.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Sends SIGTERM. Does not wait.
    pub(super) fn terminate(&self) {
        self.signal(Signal::TERM);
        // A frozen process would not handle it.
        self.signal(Signal::CONT);
    }

    pub(super) fn signal(&self, signal: Signal) {
        // A process that has exited needs no signal.
        let _ = self.pid().and_then(|pid| Pid::from_raw(pid as i32)).map(|pid| kill_process(pid, signal));
    }

    /// Waits for the end of a process that got a SIGTERM, and sends SIGKILL if it takes too long.
    pub(super) async fn stopped(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        if timeout(STOP_WITHIN, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }

    /// Sends SIGKILL, waits until the process has exited, and returns its id.
    pub(super) async fn kill(&mut self) -> Result<u32, Failure> {
        let mut child = self.child.take().ok_or_else(|| self.failed("has already exited"))?;
        let pid = child.id().unwrap_or_default();
        child.kill().await.map_err(|e| self.failed(&format!("cannot be killed: {e}")))?;
        Ok(pid)
    }
}

fn tail(text: &str, lines: usize) -> String {
    let all: Vec<&str> = text.lines().collect();
    let shown = &all[all.len().saturating_sub(lines)..];
    shown.iter().map(|line| format!("  {line}\n")).collect::<String>().trim_end().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tail_is_the_last_lines() {
        assert_eq!(tail("a\nb\nc\n", 2), "  b\n  c");
        assert_eq!(tail("", 2), "");
    }
}
