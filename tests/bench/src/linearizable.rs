//! Compares linearizable buckets with eventual ones.

use crate::bench::{self, Figures, median, preload};
use crate::process::{Cluster, json};
use crate::{Result, Sizes};

/// The arguments for `rondo bench` in an eventual bucket and in a linearizable one.
const ROWS: [(&str, &str, &str); 2] = [
    ("GET", "--mix get --r 2", "--mix get --bucket registers"),
    ("PUT", "--mix put --w 2", "--mix put --bucket registers"),
];

/// Additions in one run.
const ADDITIONS: u64 = 20_000;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    cluster.rondo(&["bucket", "set", "registers", "mode=linearizable"])?;
    cluster.rondo(&["bucket", "set", "leased", "mode=linearizable", "lease_reads=true"])?;
    let endpoints = cluster.endpoints();
    let keys = format!("--keys {}", sizes.keys);
    preload(sizes, &endpoints, &keys)?;
    for bucket in ["registers", "leased"] {
        bench::run(sizes, &endpoints, &format!("{keys} --preload --mix get --bucket {bucket}"))?;
    }

    let mut table = "| | requests/s | CPU µs/request, all nodes | p99 ms |\n|---|---|---|---|".to_string();
    for (name, eventual, linearizable) in ROWS {
        let mut runs = [Vec::new(), Vec::new()];
        for round in 1..=sizes.rounds {
            eprintln!("{name}, round {round} of {}", sizes.rounds);
            runs[0].push(bench::run(sizes, &endpoints, &format!("{keys} {eventual}"))?);
            runs[1].push(bench::run(sizes, &endpoints, &format!("{keys} {linearizable}"))?);
        }
        for (kind, runs) in ["eventual", "linearizable"].into_iter().zip(&runs) {
            table.push_str(&row(&format!("{name}, {kind}"), median(runs)));
        }
    }
    let leased = || bench::run(sizes, &endpoints, &format!("{keys} --mix get --bucket leased"));
    let leased = (0..sizes.rounds).map(|_| leased()).collect::<Result<Vec<_>>>()?;
    table.push_str(&row("GET, linearizable with leases", median(&leased)));
    table.push_str(&row("`add=1`, all on one key", counter(sizes, &cluster)?));
    Ok(table)
}

/// Lets all connections add to the same number, and checks that no addition is missing.
fn counter(sizes: &Sizes, cluster: &Cluster) -> Result<Figures> {
    let number = || json(cluster.clients[0], "/v1/kv/registers/0").map(|number| number.as_u64().unwrap_or_default());
    let line = "--mix add --keys 1 --key-size 1 --bucket registers";
    let mut runs = Vec::new();
    for _ in 0..sizes.rounds {
        let before = number().unwrap_or_default();
        runs.push(bench::run_requests(sizes, &cluster.endpoints(), ADDITIONS, line)?);
        let added = number()? - before;
        if added != ADDITIONS {
            return Err(format!("{added} of {ADDITIONS} additions are there").into());
        }
    }
    Ok(median(&runs))
}

fn row(name: &str, figures: Figures) -> String {
    let Figures { requests_per_second, cpu_us, p99_ms, .. } = figures;
    format!("\n| {name} | {requests_per_second:.0} | {cpu_us:.1} | {p99_ms:.2} |")
}
