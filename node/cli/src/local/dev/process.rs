//! One node of `rondo dev`, run as a `rondo server` child process: its command line, its log, and its start and stop.

use std::fs::{self, OpenOptions};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use rondo_client::{Endpoint, Request};
use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep, timeout};

use super::ports::{Ports, node_name};
use crate::connection::client::connect;
use crate::terminal::failure::Failure;

/// How long a node may take to become ready. It takes a second or two, and longer on a busy machine.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between two requests to `/readyz`.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How long a node may drain before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of log lines that are shown when a node fails.
const LOG_LINES: usize = 15;

/// Variables of the user's environment that the nodes do not inherit, because all nodes would get the same value.
const NOT_INHERITED: [&str; 6] =
    ["RONDO_CONFIG", "RONDO_ADVERTISE", "RONDO_ADVERTISE_CLIENT", "RONDO_ZONE", "RONDO_REGION", "KUBERNETES_NODE_NAME"];

/// The number of partitions in a cluster with regions. This few can all move at once, so `rondo spread` takes seconds.
/// With 1,024, it would take minutes over a slow link, even if they were empty.
const PARTITIONS_WITH_REGIONS: u16 = 32;

/// The host names under which the nodes accept requests.
///
/// No web site can have one of them, so none can reach the nodes by resolving its own name to this machine (DNS
/// rebinding). Containers reach their host under `.internal`.
const ALLOWED_HOSTS: &str = "localhost,*.localhost,*.localdomain,*.internal,*.test";

/// The settings that are the same for all nodes of a local cluster.
#[derive(Clone, Debug)]
pub(super) struct CommonSettings {
    /// The parent of the nodes' data directories and logs.
    pub(super) directory: PathBuf,

    /// The file with the cluster secret.
    pub(super) secret_file: PathBuf,

    /// Peer addresses, separated by commas.
    pub(super) seeds: String,

    /// Whether the nodes reach each other through the relay, a proxy that can delay and cut their links.
    pub(super) is_relayed: bool,

    /// The number of nodes. If there is no cluster yet, they bootstrap it together.
    pub(super) node_count: usize,

    /// The replication factor: 3, or the number of nodes if that is smaller.
    pub(super) n: usize,

    /// The worker threads of each node. The nodes share the machine's cores.
    pub(super) worker_threads: usize,
}

/// A node and its process.
#[derive(Debug)]
pub(super) struct LocalNode {
    pub(super) name: String,

    /// The address for clients.
    pub(super) endpoint: Endpoint,

    pub(super) region: Option<String>,

    /// The address for the other nodes.
    pub(super) peer: SocketAddr,

    /// The data directory.
    pub(super) directory: PathBuf,

    /// The file that receives the process's stdout and stderr.
    log: PathBuf,

    /// The command line, without the program.
    pub(super) arguments: Vec<String>,

    /// The replication factor. It matters only when the cluster bootstraps.
    n: usize,

    worker_threads: usize,

    /// `None` before the start, and once the exit has been noticed.
    child: Option<Child>,
}

impl LocalNode {
    pub(super) fn new(ports: &Ports, region: Option<&str>, settings: &CommonSettings) -> Self {
        let name = node_name(ports.number);
        let directory = settings.directory.join(&name);
        let log = settings.directory.join(format!("{name}.log"));
        let arguments = server_arguments(&name, &directory, ports, region, settings);
        let endpoint = ports.client.to_string().parse().expect("invariant: an address with a port is an endpoint");

        Self {
            name,
            endpoint,
            region: region.map(String::from),
            peer: ports.peer,
            directory,
            log,
            arguments,
            n: settings.n,
            worker_threads: settings.worker_threads,
            child: None,
        }
    }

    /// Creates the data directory. From then on, every `rondo dev` in the same place starts this node.
    pub(super) fn create_directory(&self) -> Result<(), Failure> {
        let path = &self.directory;
        let failed = |e| Failure::Failed(format!("{}: cannot create the data directory: {e}", path.display()));
        fs::create_dir_all(path).map_err(failed)
    }

    /// Starts a node that is new to a running cluster, and waits until it is ready.
    pub(super) async fn create_and_start(&mut self) -> Result<(), Failure> {
        self.create_directory()?;
        self.spawn()?;
        self.wait_until_ready().await
    }

    /// Starts the process. Does not wait.
    pub(super) fn spawn(&mut self) -> Result<(), Failure> {
        let program = std::env::current_exe().map_err(|e| self.spawn_failure("the program was not found", &e))?;

        let log_failure = |e| self.spawn_failure(&self.log.display().to_string(), &e);
        let stdout = OpenOptions::new().create(true).append(true).open(&self.log).map_err(log_failure)?;
        let stderr = stdout.try_clone().map_err(log_failure)?;

        let mut command = Command::new(program);
        self.set_environment(&mut command);
        command.args(&self.arguments).stdout(stdout).stderr(stderr).kill_on_drop(true);

        // With `--exit-with-parent`, the node stops when this pipe closes, even if `rondo dev` was killed.
        command.stdin(Stdio::piped());

        // Ctrl-C signals the terminal's whole process group. Each node gets its own group, so that only `rondo dev`
        // stops it.
        command.process_group(0);

        let child = command.spawn().map_err(|e| self.spawn_failure("cannot create a process", &e))?;
        self.child = Some(child);
        Ok(())
    }

    /// Sets the defaults for a local cluster. They are variables, not flags, so that the user's own variables win.
    fn set_environment(&self, command: &mut Command) {
        for variable in NOT_INHERITED {
            command.env_remove(variable);
        }

        let mut defaults = vec![
            ("RONDO_ALLOWED_HOSTS", ALLOWED_HOSTS.into()),
            ("RONDO_N", self.n.to_string()),
            ("RONDO_WORKER_THREADS", self.worker_threads.to_string()),
            ("RONDO_BACKUP_TARGET", self.directory.with_file_name("backups").display().to_string()),
        ];
        if self.region.is_some() {
            defaults.push(("RONDO_PARTITIONS", PARTITIONS_WITH_REGIONS.to_string()));
        }

        for (variable, value) in defaults {
            if std::env::var_os(variable).is_none() {
                command.env(variable, value);
            }
        }
    }

    fn spawn_failure(&self, what: &str, e: &io::Error) -> Failure {
        Failure::Failed(format!("{} cannot be started: {what}: {e}", self.name))
    }

    /// Waits until the node accepts requests.
    pub(super) async fn wait_until_ready(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + READY_TIMEOUT;
        let client = connect(std::slice::from_ref(&self.endpoint))?.with_attempt_timeout(READY_TIMEOUT);

        loop {
            if let Some(status) = self.take_exit_status() {
                return Err(self.failure_with_log(&format!("has exited: {status}")));
            }

            let why = match client.send_once(&Request::get("/readyz")).await {
                Ok(response) if response.status.is_success() => return Ok(()),
                Ok(response) => response.error().to_string(),
                Err(error) => error.to_string(),
            };

            if Instant::now() > deadline {
                return Err(self.failure_with_log(&format!("is not ready after {} s: {why}", READY_TIMEOUT.as_secs())));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn failure_with_log(&self, what: &str) -> Failure {
        Failure::Failed(format!("{} {what}\n{}", self.name, self.log_tail()))
    }

    /// Returns the exit status if the process has exited. Each exit is reported only once.
    pub(super) fn take_exit_status(&mut self) -> Option<ExitStatus> {
        let child = self.child.as_mut()?;
        let Ok(Some(status)) = child.try_wait() else { return None };

        self.child = None;
        Some(status)
    }

    /// Returns the last lines of the node's log, under a heading.
    pub(super) fn log_tail(&self) -> String {
        let log = fs::read(&self.log).unwrap_or_default();
        let last_lines = tail(&String::from_utf8_lossy(&log), LOG_LINES);
        format!("the last lines of {}:\n{}", self.log.display(), last_lines)
    }

    /// Returns the id of the process, or `None` once its exit has been noticed.
    pub(super) fn pid(&self) -> Option<u32> {
        self.child.as_ref().and_then(Child::id)
    }

    /// Sends SIGTERM. Does not wait.
    pub(super) fn terminate(&self) {
        self.signal(Signal::TERM);

        // A process that SIGSTOP has frozen handles SIGTERM only after it resumes.
        self.signal(Signal::CONT);
    }

    pub(super) fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid()
            && let Some(pid) = Pid::from_raw(pid as i32)
        {
            // The process may have exited, and then needs no signal.
            let _ = kill_process(pid, signal);
        }
    }

    /// Waits for the exit after [`Self::terminate`], and sends SIGKILL if it takes too long.
    pub(super) async fn wait_until_stopped(&mut self) {
        let Some(mut child) = self.child.take() else { return };

        if timeout(STOP_TIMEOUT, child.wait()).await.is_err() {
            let _ = child.kill().await;
        }
    }

    /// Sends SIGKILL, waits until the process has exited, and returns its id.
    pub(super) async fn kill(&mut self) -> Result<u32, Failure> {
        let Some(mut child) = self.child.take() else {
            return Err(self.failure_with_log("has already exited"));
        };

        let pid = child.id().unwrap_or_default();
        child.kill().await.map_err(|e| self.failure_with_log(&format!("cannot be killed: {e}")))?;
        Ok(pid)
    }
}

fn server_arguments(
    name: &str,
    data_dir: &Path,
    ports: &Ports,
    region: Option<&str>,
    settings: &CommonSettings,
) -> Vec<String> {
    // The relay listens on the advertised peer port, so the node lets the system choose another one. The relay reads
    // that port from the node's data directory.
    let listen_addr = if settings.is_relayed { SocketAddr::new(ports.peer.ip(), 0) } else { ports.peer };

    let flags = [
        ("--name", name.to_string()),
        ("--data-dir", data_dir.display().to_string()),
        ("--client-addr", ports.client.to_string()),
        ("--peer-addr", listen_addr.to_string()),
        ("--advertise", ports.peer.to_string()),
        ("--seeds", settings.seeds.clone()),
        ("--bootstrap-expect", settings.node_count.to_string()),
        ("--cluster-secret-file", settings.secret_file.display().to_string()),
    ];

    let mut arguments = vec!["server".to_string(), "--exit-with-parent".to_string()];
    for (flag, value) in flags {
        arguments.push(flag.to_string());
        arguments.push(value);
    }
    if let Some(region) = region {
        arguments.push(format!("--region={region}"));
    }
    arguments
}

/// Returns the last `count` lines of a text, indented.
fn tail(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let first_shown = lines.len().saturating_sub(count);

    let indented: String = lines[first_shown..].iter().map(|line| format!("  {line}\n")).collect();
    indented.trim_end().into()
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
