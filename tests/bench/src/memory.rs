//! Measures the memory of an idle node that holds many small objects, and how soon it is ready again after SIGKILL.

use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use crate::bench::preload;
use crate::process::{Cluster, Running, program, ready, wait};
use crate::{Result, Sizes};

/// Nodes are idle if each used less than this share of a core for this long. Memtables are flushed after 5 s without
/// writes, and memory is returned to the system every 10 s.
const QUIET: Duration = Duration::from_secs(20);
const QUIET_SHARE: f64 = 0.05;
const QUIET_WITHIN: Duration = Duration::from_secs(300);

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = filled(sizes, 3)?;
    let mut table = "| node | resident MiB, idle | after SIGKILL ready in s |\n|---|---|---|".to_string();
    let mib: Result<Vec<f64>> = (0..3).map(|node| cluster.resident_mib(node)).collect();
    let mib = mib?;
    let (_again, took) = kill_and_start(sizes, &cluster)?;
    table.push_str(&format!("\n| n1 | {:.0} | {:.2} |", mib[0], took.as_secs_f64()));
    for (node, mib) in mib.iter().enumerate().skip(1) {
        table.push_str(&format!("\n| n{} | {mib:.0} | |", node + 1));
    }
    Ok(table)
}

/// Starts three nodes, stores many small objects and waits until the nodes are idle.
pub(crate) fn filled(sizes: &Sizes, nodes: u16) -> Result<Cluster> {
    let cluster = Cluster::start(sizes, nodes)?;
    eprintln!("storing {} objects of 100 bytes", sizes.objects);
    preload(sizes, &cluster.endpoints(), &format!("--keys {} --value-size 100", sizes.objects))?;
    become_quiet(&cluster)?;
    Ok(cluster)
}

/// Waits until the nodes are idle. Flushes, compactions and repairs continue after the last write.
pub(crate) fn become_quiet(cluster: &Cluster) -> Result<()> {
    become_quiet_for(cluster, QUIET)
}

/// The same, with another length of the quiet time.
pub(crate) fn become_quiet_for(cluster: &Cluster, quiet: Duration) -> Result<()> {
    let begin = Instant::now();
    loop {
        let before = cluster.cpu_seconds()?;
        sleep(quiet);
        if (cluster.cpu_seconds()? - before) / quiet.as_secs_f64() < QUIET_SHARE * cluster.clients.len() as f64 {
            return Ok(());
        }
        if begin.elapsed() > QUIET_WITHIN {
            return Err(format!("the nodes are not idle after {QUIET_WITHIN:?}").into());
        }
    }
}

/// Kills the first node and starts it again with the arguments that `rondo dev` used.
fn kill_and_start(sizes: &Sizes, cluster: &Cluster) -> Result<(Running, Duration)> {
    let directory = cluster.directory.path();
    let log = std::fs::read_to_string(directory.join("dev.log"))?;
    let row =
        log.lines().find_map(|line| line.strip_prefix("n1 ")).ok_or("the output of rondo dev has no line for n1")?;
    let pid = row.split_whitespace().next().and_then(|pid| Pid::from_raw(pid.parse().ok()?));
    kill(pid.ok_or("the output of rondo dev has no process id for n1")?)?;
    let seeds: Vec<String> = (0..3).map(|node| format!("127.0.0.1:{}", sizes.port + 10 * node + 1)).collect();
    let mut command = Command::new(program("rondo")?);
    command.args(["server", "--name", "n1", "--client-addr", &cluster.clients[0].to_string()]);
    command.args(["--peer-addr", &seeds[0], "--seeds", &seeds.join(","), "--bootstrap-expect", "3"]);
    command.arg("--data-dir").arg(directory.join("n1"));
    command.arg("--cluster-secret-file").arg(directory.join("cluster-secret"));
    let running = Running::start(command, &directory.join("n1.log"))?;
    Ok((running, ready(cluster.clients[0])?))
}

/// Kills a process and waits until it has exited, because it holds the lock of its data directory until then.
fn kill(pid: Pid) -> Result<()> {
    kill_process(pid, Signal::KILL)?;
    wait(|| test_kill_process(pid).is_err(), "a killed node has not ended").map(drop)
}
