//! Lists all keys of a large bucket through one node. Measures the time, and the growth of that node's memory.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::memory::{become_quiet, filled};
use crate::process::{Cluster, json, program};
use crate::{Result, Sizes};

/// Interval between two measurements of the node's memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = filled(sizes, 3)?;
    let mut table =
        "| | s | keys/s | CPU µs/key, all nodes | the asked node's MiB, before | at most |\n|---|---|---|---|---|---|"
            .to_string();
    for r in ["1", "2"] {
        eprintln!("listing at R={r}");
        let (before, cpu, began) = (cluster.resident_mib(0)?, cluster.cpu_seconds()?, Instant::now());
        let (mut most, mut looked) = (before, began);
        list(&cluster, r, sizes.objects, || {
            if looked.elapsed() > CHECK_INTERVAL {
                most = cluster.resident_mib(0)?.max(most);
                looked = Instant::now();
            }
            Ok(())
        })?;
        let took = began.elapsed().as_secs_f64();
        let (rate, each) = (sizes.objects as f64 / took, (cluster.cpu_seconds()? - cpu) * 1e6 / sizes.objects as f64);
        table.push_str(&format!("\n| R={r} | {took:.1} | {rate:.0} | {each:.2} | {before:.0} | {most:.0} |"));
    }
    Ok(table)
}

/// Compares pages of 100 entries in a large bucket with those in one that has nothing else.
pub(crate) fn pages(sizes: &Sizes) -> Result<String> {
    let (cluster, directory) = (Cluster::start(sizes, 3)?, tempfile::tempdir()?);
    for (bucket, keys) in [("small", 100), ("large", sizes.objects.max(20_000))] {
        let path = directory.path().join(format!("{bucket}.jsonl"));
        let mut file = BufWriter::new(File::create(&path)?);
        (0..keys).try_for_each(|n| writeln!(file, r#"{{"key":"{:02}/{:07}","value":{n}}}"#, n % 100, n / 100))?;
        file.flush()?;
        cluster.rondo(&["load", &path.to_string_lossy(), "--bucket", bucket])?;
    }
    become_quiet(&cluster)?;
    let mut table = "| page | among 100 keys, ms | in the large bucket, ms | ratio |\n|---|---|---|---|".to_string();
    let range = "after=50/0000099&end=50/0000200";
    for (small, large) in [
        ("delimiter=/", "delimiter=/"),
        ("delimiter=/&reverse", "delimiter=/&reverse"),
        ("", range),
        ("reverse", "reverse"),
    ] {
        let mut times = [Vec::new(), Vec::new()];
        for turn in 0..102 {
            let path = [format!("/v1/kv/small?{small}"), format!("/v1/kv/large?{large}")];
            let began = Instant::now();
            let page = json(cluster.clients[0], &path[turn % 2])?;
            times[turn % 2].push(began.elapsed().as_secs_f64() * 1e3);
            if ["items", "folders"].iter().filter_map(|name| page[name].as_array()).map(Vec::len).sum::<usize>() != 100
            {
                return Err(format!("{} has not 100 entries", path[turn % 2]).into());
            }
        }
        let [alone, among] = times.map(|mut times| *times.select_nth_unstable_by(25, f64::total_cmp).1);
        table.push_str(&format!("\n| `{large}` | {alone:.2} | {among:.2} | {:.1} |", among / alone));
    }
    Ok(table)
}

/// Lists the keys and calls `each` after every one. Fails if a key is missing or out of order.
fn list(cluster: &Cluster, r: &str, keys: u64, mut each: impl FnMut() -> Result<()>) -> Result<()> {
    let mut command = Command::new(program("rondo")?);
    command.args(["ls", "bench", "--output", "json", "--r", r, "--endpoint", &cluster.clients[0].to_string()]);
    let mut child = command.stdout(Stdio::piped()).spawn()?;
    let lines = BufReader::new(child.stdout.take().ok_or("no output")?).lines();
    let (mut last, mut count) = (String::new(), 0);
    for line in lines {
        let row: Value = serde_json::from_str(&line?)?;
        let key = row["key"].as_str().ok_or_else(|| format!("no key in {row}"))?.to_owned();
        if key <= last {
            return Err(format!("{key} comes after {last}").into());
        }
        (last, count) = (key, count + 1);
        each()?;
    }
    let status = child.wait()?;
    if status.success() && count == keys { Ok(()) } else { Err(format!("{status}: {count} of {keys} keys").into()) }
}
