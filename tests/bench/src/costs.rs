//! The CPU time of other requests, as a multiple of that of a plain GET or PUT.

use crate::bench::{self, Figures, median, preload};
use crate::process::Cluster;
use crate::routing::totals;
use crate::{Result, Sizes, documents};

/// The name of a row, and its arguments for `rondo bench`.
type Row = (&'static str, &'static str);

/// Each row is compared with the first one of its table.
const READS: [Row; 2] = [("GET R=2", "--mix get --r 2"), ("GET R=1", "--mix get --r 1")];
/// Writes with a key have a bucket of their own, because their receipts would make the other writes dearer.
const WRITES: [Row; 7] = [
    ("plain PUT", "--mix put"),
    ("PUT with an `Idempotency-Key`", "--mix put --bucket keyed --idempotency-keys"),
    ("the same, sent to the first owner", "--mix put --bucket keyed --idempotency-keys --route"),
    ("patch", "--mix patch --bucket documents"),
    ("patch with an `Idempotency-Key`", "--mix patch --bucket keyed-documents --idempotency-keys"),
    ("linearizable PUT", "--mix put --bucket registers"),
    ("the same, sent to the leader", "--mix put --bucket registers --route"),
];

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    let (endpoints, keys) = (cluster.endpoints(), format!("--keys {}", sizes.keys));
    preload(sizes, &endpoints, &keys)?;
    let reads = table(sizes, &cluster, &READS)?;
    preload(sizes, &endpoints, &format!("{keys} --bucket keyed"))?;
    bench::preload_registers(sizes, &cluster)?;
    documents::load(sizes, &cluster, "documents")?;
    documents::load(sizes, &cluster, "keyed-documents")?;
    Ok(format!("{reads}\n\n{}", table(sizes, &cluster, &WRITES)?))
}

/// A ratio is of runs in the same round, because the speed of a machine drifts. Its range shows how far it can be trusted.
/// The size of the batches between nodes explains much of a difference: with fewer connections, R=2 costs far more than R=1.
fn table(sizes: &Sizes, cluster: &Cluster, rows: &[Row]) -> Result<String> {
    let (first, _) = rows[0];
    let mut runs: Vec<Vec<Figures>> = vec![Vec::new(); rows.len()];
    let mut sent = vec![(0.0, 0.0); rows.len()];
    for round in 1..=sizes.rounds {
        eprintln!("{first} and others, round {round} of {}", sizes.rounds);
        for (((_, line), runs), (operations, batches)) in rows.iter().zip(&mut runs).zip(&mut sent) {
            let before = totals(cluster)?;
            runs.push(bench::run(sizes, &cluster.endpoints(), &format!("--keys {} {line}", sizes.keys))?);
            let after = totals(cluster)?;
            *operations += after[1] - before[1];
            *batches += after[2] - before[2];
        }
    }
    let mut table = format!("| | requests/s | CPU µs | of a {first} | in single rounds | operations in a batch |");
    table += "\n|---|---|---|---|---|---|";
    for (((name, _), own), (operations, batches)) in rows.iter().zip(&runs).zip(sent) {
        let mut ratios = Vec::from_iter(own.iter().zip(&runs[0]).map(|(own, first)| own.cpu_us / first.cpu_us));
        ratios.sort_by(f64::total_cmp);
        let [least, middle, most] = [0, ratios.len() / 2, ratios.len() - 1].map(|at| ratios[at]);
        let Figures { requests_per_second: rate, cpu_us, .. } = median(own);
        table += &format!("\n| {name} | {rate:.0} | {cpu_us:.1} | {middle:.2} | {least:.2} to {most:.2} |");
        table += &format!(" {:.1} |", operations / f64::max(batches, 1.0));
    }
    Ok(table)
}
