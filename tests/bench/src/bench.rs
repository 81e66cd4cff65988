//! Runs `rondo bench` once or several times and returns its results.

use std::process::{Command, Stdio};

use serde_json::Value;

use crate::process::{Cluster, program};
use crate::{Result, Sizes};

/// The results of a run that the tables show.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figures {
    pub(crate) requests_per_second: f64,
    /// CPU time per request of all nodes together, in µs.
    pub(crate) cpu_us: f64,
    pub(crate) p99_ms: f64,
    pub(crate) p999_ms: f64,
}

/// Runs `rondo bench` for the usual time.
pub(crate) fn run(sizes: &Sizes, endpoints: &str, line: &str) -> Result<Figures> {
    start(sizes, endpoints, &format!("--duration {} --warmup {} {line}", sizes.duration, sizes.warmup))
}

/// Runs `rondo bench` until it has sent this number of requests, without a warm-up.
pub(crate) fn run_requests(sizes: &Sizes, endpoints: &str, requests: u64, line: &str) -> Result<Figures> {
    start(sizes, endpoints, &format!("--requests {requests} --warmup 0s {line}"))
}

/// Runs `rondo bench` and returns its whole report, also if requests have failed.
pub(crate) fn report(connections: u16, endpoints: &str, line: &str) -> Result<Value> {
    let mut command = Command::new(program("rondo")?);
    command.args(["bench", "--output", "json", "--endpoint", endpoints, "--connections", &connections.to_string()]);
    let output = command.args(line.split_whitespace()).stderr(Stdio::inherit()).output()?;
    serde_json::from_slice(&output.stdout).map_err(|_| format!("rondo bench {line}: {}", output.status).into())
}

/// Like [`run_requests`], but one request in a hundred may fail. A node refuses what its disk cannot do in time, and one
/// stall must not end a long measurement. `rondo bench` prints how many have failed.
pub(crate) fn run_most_requests(sizes: &Sizes, endpoints: &str, requests: u64, line: &str) -> Result<Figures> {
    tolerating(requests / 100, sizes, endpoints, &format!("--requests {requests} --warmup 0s {line}"))
}

fn start(sizes: &Sizes, endpoints: &str, line: &str) -> Result<Figures> {
    tolerating(0, sizes, endpoints, line)
}

fn tolerating(failures: u64, sizes: &Sizes, endpoints: &str, line: &str) -> Result<Figures> {
    let report = report(sizes.connections, endpoints, line)?;
    if report["unexpected"].as_u64().is_none_or(|failed| failed > failures) {
        return Err(format!("rondo bench {line}: {}", report["first_unexpected"]).into());
    }
    let number = |value: &Value| value.as_f64().ok_or_else(|| format!("a figure is missing in {report}"));
    Ok(Figures {
        requests_per_second: number(&report["requests_per_second"])?,
        cpu_us: number(&report["cpu"]["nodes_us_per_request"])?,
        p99_ms: number(&report["latency_us"]["all"]["p99"])? / 1e3,
        p999_ms: number(&report["latency_us"]["all"]["p99.9"])? / 1e3,
    })
}

/// Runs the same measurement several times and returns the medians.
pub(crate) fn rounds(sizes: &Sizes, endpoints: &str, line: &str) -> Result<Figures> {
    let runs: Result<Vec<_>> = (0..sizes.rounds).map(|_| run(sizes, endpoints, line)).collect();
    runs.map(|runs| median(&runs))
}

/// Stores all keys once on every replica, so that reads with R=1 find them too.
pub(crate) fn preload(sizes: &Sizes, endpoints: &str, line: &str) -> Result<()> {
    let short = Sizes { duration: "1ms".into(), warmup: "0s".into(), ..sizes.clone() };
    run(&short, endpoints, &format!("{line} --preload --w all --mix get")).map(drop)
}

/// Makes the linearizable bucket `registers`, and stores all keys in it.
pub(crate) fn preload_registers(sizes: &Sizes, cluster: &Cluster) -> Result<()> {
    preload_linearizable(sizes, cluster, "registers")
}

/// Makes a linearizable bucket, and stores all keys in it.
pub(crate) fn preload_linearizable(sizes: &Sizes, cluster: &Cluster, bucket: &str) -> Result<()> {
    cluster.rondo(&["bucket", "set", bucket, "mode=linearizable"])?;
    let line = format!("--keys {} --preload --mix get --bucket {bucket}", sizes.keys);
    run_requests(sizes, &cluster.endpoints(), sizes.keys, &line).map(drop)
}

/// Returns the median of each result.
pub(crate) fn median(runs: &[Figures]) -> Figures {
    let of = |figure: fn(&Figures) -> f64| {
        let mut all: Vec<f64> = runs.iter().map(figure).collect();
        all.sort_by(f64::total_cmp);
        all[all.len() / 2]
    };
    Figures {
        requests_per_second: of(|f| f.requests_per_second),
        cpu_us: of(|f| f.cpu_us),
        p99_ms: of(|f| f.p99_ms),
        p999_ms: of(|f| f.p999_ms),
    }
}
