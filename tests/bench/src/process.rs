//! Starts the measured programs as child processes, which end with this one.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

use crate::{Result, Sizes};

const READY_WITHIN: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Returns the path of `rondo` or of a bare server, from the same build. `BENCH_RONDO` names another `rondo`, such as that of a package.
pub(crate) fn program(name: &str) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("BENCH_RONDO").filter(|path| name == "rondo" && !path.is_empty()) {
        return std::fs::canonicalize(&path)
            .map_err(|error| format!("BENCH_RONDO: {}: {error}", path.display()).into());
    }
    let path = std::env::current_exe()?.with_file_name(name);
    let found = path.exists().then_some(path.clone());
    found.ok_or_else(|| format!("{} is not built; `make bench` builds it", path.display()).into())
}

/// A child process. When it is dropped, it gets SIGTERM and is waited for.
pub(crate) struct Running(Child, PathBuf);

impl Running {
    pub(crate) fn start(command: Command, log: &Path) -> Result<Self> {
        Self::with_input(command, Stdio::null(), log)
    }

    pub(crate) fn with_input(mut command: Command, input: Stdio, log: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        command.stdin(input).stdout(file.try_clone()?).stderr(file);
        Ok(Self(command.spawn()?, log.to_owned()))
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    /// Sends a signal, unless the process has exited: its id may belong to another one by now.
    pub(crate) fn signal(&mut self, signal: Signal) {
        if let Ok(None) = self.0.try_wait() {
            let _ = kill_process(Pid::from_child(&self.0), signal);
        }
    }

    /// Waits until the process has ended.
    pub(crate) fn wait(&mut self) {
        let _ = self.0.wait();
    }

    /// Returns `None` while the process runs.
    pub(crate) fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.0.try_wait()?)
    }

    /// Ends the process with SIGKILL.
    pub(crate) fn kill(mut self) -> Result<()> {
        Ok(self.0.kill()?)
    }

    /// Returns the most memory that the process has had so far, in MiB. `None` once it has ended.
    pub(crate) fn peak_mib(&self) -> Option<f64> {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.0.id())).ok()?;
        let kib: f64 = status.split_once("VmHWM:")?.1.split_whitespace().next()?.parse().ok()?;
        Some(kib / 1_024.0)
    }

    /// Returns the CPU time of the process and of its children that have ended, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.0.id()))?;
        // Fields 14 to 17 of proc_pid_stat(5). The second field ends with the bracket.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(4);
        let ticks = fields.map(str::parse::<f64>).sum::<std::result::Result<f64, _>>()?;
        Ok(ticks / rustix::param::clock_ticks_per_second() as f64)
    }

    /// Waits until a node of this process is ready. If the process has failed, the error is its log.
    pub(crate) fn until_ready(&mut self, client: SocketAddr) -> Result<()> {
        let waited = ready(client);
        self.has_succeeded().and(waited).map(drop)
    }

    /// Returns whether the process has ended. If it has failed, the error is what it wrote to its log.
    pub(crate) fn has_succeeded(&mut self) -> Result<bool> {
        match self.0.try_wait()? {
            Some(status) if !status.success() => Err(std::fs::read_to_string(&self.1)?.trim().into()),
            status => Ok(status.is_some()),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.signal(Signal::TERM);
        self.wait();
    }
}

/// A cluster that `rondo dev` runs.
pub(crate) struct Cluster {
    _dev: Running,
    pub(crate) clients: Vec<SocketAddr>,
    pub(crate) directory: TempDir,
}

impl Cluster {
    pub(crate) fn start(sizes: &Sizes, nodes: u16) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?;
        let mut command = Command::new(program("rondo")?);
        command.args(["dev", "--nodes", &nodes.to_string(), "--base-port", &sizes.port.to_string(), "--data-dir"]);
        command.arg(directory.path());
        // The relay would take CPU time from the nodes. Releases up to 0.4.0 have neither the relay nor this flag.
        let help = Command::new(program("rondo")?).args(["dev", "--help"]).output()?.stdout;
        command.args(String::from_utf8_lossy(&help).contains("--direct").then_some("--direct"));
        let mut dev = Running::start(command, &directory.path().join("dev.log"))?;
        let clients: Vec<_> = (0..nodes).map(|node| local(sizes.port + 10 * node)).collect();
        clients.iter().try_for_each(|client| dev.until_ready(*client))?;
        Ok(Self { _dev: dev, clients, directory })
    }

    /// Returns the CPU time that all nodes have used since their start, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        self.clients.iter().map(|client| metric(*client, "process_cpu_seconds_total")).sum()
    }

    /// Returns the resident memory of a node in MiB.
    pub(crate) fn resident_mib(&self, node: usize) -> Result<f64> {
        Ok(metric(self.clients[node], "process_resident_memory_bytes")? / f64::from(1 << 20))
    }

    /// Returns the endpoints in the format of `rondo bench`.
    pub(crate) fn endpoints(&self) -> String {
        self.clients.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }

    /// Runs another `rondo` command on the cluster.
    pub(crate) fn rondo(&self, arguments: &[&str]) -> Result<()> {
        let mut command = Command::new(program("rondo")?);
        let output = command.args(arguments).args(["--endpoint", &self.endpoints()]).output()?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    }
}

pub(crate) fn local(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Starts bare axum and returns its address.
pub(crate) fn bare_axum(sizes: &Sizes, directory: &Path) -> Result<(Running, String)> {
    let address = local(sizes.port + 500);
    let mut command = Command::new(program("bare_axum")?);
    command.arg(address.to_string());
    let running = Running::start(command, &directory.join("bare_axum.log"))?;
    wait(|| get(address, "/metrics").is_some_and(|page| page.starts_with("HTTP/1.1 200")), "bare axum is not ready")?;
    Ok((running, address.to_string()))
}

/// Waits until a node is ready. Returns how long that took.
pub(crate) fn ready(client: SocketAddr) -> Result<Duration> {
    let ready = || get(client, "/readyz").is_some_and(|answer| answer.starts_with("HTTP/1.1 200"));
    wait(ready, &format!("the node at {client} is not ready"))
}

pub(crate) fn wait(done: impl Fn() -> bool, otherwise: &str) -> Result<Duration> {
    let begin = Instant::now();
    while !done() {
        if begin.elapsed() > READY_WITHIN {
            return Err(format!("{otherwise} after {READY_WITHIN:?}").into());
        }
        sleep(CHECK_INTERVAL);
    }
    Ok(begin.elapsed())
}

/// Returns the value of a metric.
pub(crate) fn metric(client: SocketAddr, name: &str) -> Result<f64> {
    let page = get(client, "/metrics").ok_or_else(|| format!("{client} has no metrics"))?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    value.ok_or_else(|| format!("{client} does not report {name}").into())
}

/// Returns the JSON in a response.
pub(crate) fn json(client: SocketAddr, path: &str) -> Result<Value> {
    let answer = get(client, path).ok_or_else(|| format!("{client} does not answer"))?;
    let (_, body) = answer.split_once("\r\n\r\n").ok_or_else(|| format!("{client} has broken off a response"))?;
    Ok(serde_json::from_str(body)?)
}

/// Returns the whole response as text, or `None` if there is none.
pub(crate) fn get(address: SocketAddr, path: &str) -> Option<String> {
    request(address, "GET", path, "")
}

/// Like [`get`], with any method and a body.
pub(crate) fn request(address: SocketAddr, method: &str, path: &str, body: &str) -> Option<String> {
    request_with(address, &format!("{method} {path} HTTP/1.1"), body)
}

/// Like [`request`]. `head` is the first line, and any further headers.
pub(crate) fn request_with(address: SocketAddr, head: &str, body: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(READY_WITHIN)).ok()?;
    let headers = format!("Host: {address}\r\nConnection: close\r\nContent-Length: {}", body.len());
    stream.write_all(format!("{head}\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    Some(answer)
}
