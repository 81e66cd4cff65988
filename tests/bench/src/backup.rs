//! Rates and memory of backups and restores, with some keys and with ten times as many.

mod transfers;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use crate::memory::filled;
use crate::process::{Cluster, Running, program};
use crate::{Result, Sizes};

/// Interval between two measurements of the command's memory, and of a node's.
const COMMAND_INTERVAL: Duration = Duration::from_millis(5);
const NODE_INTERVAL: Duration = Duration::from_millis(250);
/// The commands that run on the filled cluster.
const COPIES: [&str; 4] = ["backup DIR", "backup DIR --rate 9999", "backup DIR --since latest", "backup verify DIR"];

/// What one command has taken.
struct Cost {
    line: &'static str,
    keys: u64,
    seconds: f64,
    command_mib: f64,
    /// The memory of the first node before, and at most.
    node_mib: [f64; 2],
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    match &sizes.rows[..] {
        "" => costs(sizes),
        "transfers" => transfers::run(sizes),
        other => Err(format!("BENCH_ROWS: {other:?} is not valid; this benchmark has only \"transfers\"").into()),
    }
}

fn costs(sizes: &Sizes) -> Result<String> {
    let (few, many) = (drill(sizes, sizes.backup_keys / 10)?, drill(sizes, sizes.backup_keys)?);
    let mut table = "| command | keys | s | keys/s | its MiB | ratio | a node's MiB, before | at most |\n".to_owned();
    table.push_str("|---|---|---|---|---|---|---|---|");
    for (few, many) in few.iter().zip(&many) {
        for &Cost { line, keys, seconds, command_mib: mib, node_mib: [before, most] } in [few, many] {
            let (rate, ratio) = (keys as f64 / seconds, mib / few.command_mib);
            table += &format!(
                "\n| `{line}` | {keys} | {seconds:.1} | {rate:.0} | {mib:.0} | {ratio:.2} | {before:.0} | {most:.0} |"
            );
        }
    }
    Ok(table)
}

/// Copies a cluster with this many keys, and restores them into a new one.
fn drill(sizes: &Sizes, keys: u64) -> Result<Vec<Cost>> {
    let (folder, lost) = (
        tempfile::tempdir_in(&sizes.directory)?,
        filled(&Sizes { objects: keys, ..sizes.clone() }, sizes.backup_nodes)?,
    );
    let mut costs = COPIES.iter().map(|line| measure(&lost, folder.path(), line, keys)).collect::<Result<Vec<_>>>()?;
    drop(lost);
    costs.push(measure(&Cluster::start(sizes, sizes.backup_nodes)?, folder.path(), "restore DIR", keys)?);
    let log = std::fs::read_to_string(folder.path().join("log"))?;
    let has_all = log.lines().last().is_some_and(|line| line.starts_with(&format!("{keys} keys (")));
    if has_all { Ok(costs) } else { Err(format!("not all keys are restored: {log}").into()) }
}

fn measure(cluster: &Cluster, folder: &Path, line: &'static str, keys: u64) -> Result<Cost> {
    eprintln!("rondo {line}");
    let (mut command, log) = (Command::new(program("rondo")?), folder.join("log"));
    command.args(line.split(' ')).env("RONDO_ENDPOINT", cluster.endpoints()).current_dir(folder);
    let (mut command_mib, mut node_mib, began) = (0.0, [cluster.resident_mib(0)?; 2], Instant::now());
    let (mut running, mut looked) = (Running::start(command, &log)?, began);
    while !running.has_succeeded()? {
        command_mib = running.peak_mib().unwrap_or(command_mib);
        if looked.elapsed() > NODE_INTERVAL {
            (node_mib[1], looked) = (cluster.resident_mib(0)?.max(node_mib[1]), Instant::now());
        }
        std::thread::sleep(COMMAND_INTERVAL);
    }
    Ok(Cost { line, keys, seconds: began.elapsed().as_secs_f64(), command_mib, node_mib })
}
