//! Compares three nodes with three servers each of etcd, NATS JetStream and Valkey, in alternating runs.

pub(crate) mod etcd;
pub(crate) mod load;
mod nats;
mod valkey;

use crate::bench::{self, Figures, median, preload};
use crate::process::Cluster;
use crate::{Result, Sizes};
use load::{Read, Servers, Workload};

const YCSB_A: Workload = Workload { put_percent: 50, read: Read::Latest, zipf: Some(0.99) };

/// Reads come first, so that no system is still busy with earlier writes.
const WORKLOADS: [(&str, Workload); 6] = [
    ("GET R=1", Workload { read: Read::AnyCopy, ..Workload::GET }),
    ("GET R=2", Workload::GET),
    ("YCSB C", Workload { put_percent: 0, ..YCSB_A }),
    ("YCSB B", Workload { put_percent: 5, ..YCSB_A }),
    ("YCSB A", YCSB_A),
    ("durable PUT", Workload::PUT),
];

const SYSTEMS: [&str; 4] = ["Rondo", "etcd", "NATS", "Valkey"];

/// The medians of one workload, in the order of `SYSTEMS`.
type Row = [Figures; SYSTEMS.len()];

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    let directory = cluster.directory.path();
    let etcd = Servers::<etcd::Etcd>::start(sizes, directory)?;
    let nats = Servers::<nats::Nats>::start(sizes, directory)?;
    let valkey = Servers::<valkey::Valkey>::start(sizes, directory)?;
    preload(sizes, &cluster.endpoints(), &format!("--keys {}", sizes.keys))?;

    let mut rows = Vec::new();
    for (name, workload) in WORKLOADS {
        let mut runs = SYSTEMS.map(|_| Vec::new());
        for round in 1..=sizes.rounds {
            eprintln!("{name}, round {round} of {}", sizes.rounds);
            runs[0].push(bench::run(sizes, &cluster.endpoints(), &arguments(sizes, workload))?);
            runs[1].push(etcd.run(sizes, workload)?);
            runs[2].push(nats.run(sizes, workload)?);
            runs[3].push(valkey.run(sizes, workload)?);
        }
        rows.push((name, runs.map(|runs| median(&runs))));
    }
    let tables = [
        table("requests/s", &rows, 0, |figures| figures.requests_per_second),
        table("CPU µs, all servers", &rows, 1, |figures| figures.cpu_us),
        table("p99 ms", &rows, 1, |figures| figures.p99_ms),
    ];
    Ok(format!("{}\n\n{}\n{}\n{}", tables.join("\n\n"), etcd.version, nats.version, valkey.version))
}

/// The same workload for `rondo bench`.
fn arguments(sizes: &Sizes, Workload { put_percent, read, zipf }: Workload) -> String {
    let distribution = zipf.map_or("uniform".into(), |exponent| format!("zipf:{exponent}"));
    let r = if read == Read::AnyCopy { 1 } else { 2 };
    let mix = format!("get={},put={put_percent}", 100 - put_percent);
    format!("--keys {} --distribution {distribution} --mix {mix} --r {r} --w 2", sizes.keys)
}

/// Each peer's figure is followed by Rondo's, as a multiple of it.
fn table(title: &str, rows: &[(&str, Row)], decimals: usize, figure: fn(&Figures) -> f64) -> String {
    let mut table = format!("| {title} | {} |\n|---|---|---|---|---|", SYSTEMS.join(" | "));
    for (name, row) in rows {
        let [ours, peers @ ..] = row.each_ref().map(figure);
        let peers = peers.map(|theirs| format!("{theirs:.decimals$} ({:.2}×)", ours / theirs));
        table.push_str(&format!("\n| {name} | {ours:.decimals$} | {} |", peers.join(" | ")));
    }
    table
}
