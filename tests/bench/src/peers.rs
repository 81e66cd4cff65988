//! Compares three nodes with three servers each of etcd, NATS JetStream and Valkey, in alternating runs.

mod etcd;
mod load;
mod nats;
mod valkey;

use crate::bench::{self, Figures, median, preload};
use crate::process::Cluster;
use crate::{Result, Sizes};
use load::{Read, Servers, Workload};

const YCSB_A: Workload = Workload { put_percent: 50, read: Read::Latest, zipf: Some(0.99) };

/// Reads come first, so that no system is still busy with earlier writes. The last part names a further row, in which a
/// linearizable bucket promises what etcd does.
const WORKLOADS: [(&str, Workload, Option<&str>); 6] = [
    ("GET R=1", Workload { read: Read::AnyCopy, ..Workload::GET }, None),
    ("GET R=2", Workload::GET, Some("linearizable GET")),
    ("YCSB C", Workload { put_percent: 0, ..YCSB_A }, None),
    ("YCSB B", Workload { put_percent: 5, ..YCSB_A }, None),
    ("YCSB A", YCSB_A, None),
    ("durable PUT", Workload::PUT, Some("linearizable PUT")),
];

const SYSTEMS: [&str; 4] = ["Rondo", "etcd", "NATS", "Valkey"];
const REGISTERS: &str = "--bucket registers";

/// The medians of one workload, in the order of `SYSTEMS`. The last systems may be missing.
type Row = Vec<Figures>;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    cluster.rondo(&["bucket", "set", "registers", "mode=linearizable"])?;
    let directory = cluster.directory.path();
    let etcd = Servers::<etcd::Etcd>::start(sizes, directory)?;
    let nats = Servers::<nats::Nats>::start(sizes, directory)?;
    let valkey = Servers::<valkey::Valkey>::start(sizes, directory)?;
    preload(sizes, &cluster.endpoints(), &format!("--keys {}", sizes.keys))?;
    bench::run(sizes, &cluster.endpoints(), &format!("{} --preload {REGISTERS}", arguments(sizes, Workload::GET)))?;

    let mut rows = Vec::new();
    for (name, workload, linearizable) in WORKLOADS {
        let (mut runs, mut of_registers) = (SYSTEMS.map(|_| Vec::new()), Vec::new());
        let (line, r) = (arguments(sizes, workload), if workload.read == Read::AnyCopy { 1 } else { 2 });
        for round in 1..=sizes.rounds {
            eprintln!("{name}, round {round} of {}", sizes.rounds);
            runs[0].push(bench::run(sizes, &cluster.endpoints(), &format!("{line} --r {r} --w 2"))?);
            if linearizable.is_some() {
                of_registers.push(bench::run(sizes, &cluster.endpoints(), &format!("{line} {REGISTERS}"))?);
            }
            runs[1].push(etcd.run(sizes, workload)?);
            runs[2].push(nats.run(sizes, workload)?);
            runs[3].push(valkey.run(sizes, workload)?);
        }
        rows.push((name, Row::from_iter(runs.iter().map(|runs| median(runs)))));
        rows.extend(linearizable.map(|name| (name, vec![median(&of_registers), median(&runs[1])])));
    }
    let tables = [
        table("requests/s", &rows, 0, |figures| figures.requests_per_second),
        table("CPU µs, all servers", &rows, 1, |figures| figures.cpu_us),
        table("p99 ms", &rows, 1, |figures| figures.p99_ms),
    ];
    let cpu_us = |name| rows.iter().find(|(row, _)| *row == name).map_or(f64::NAN, |(_, row)| row[0].cpu_us);
    let mixed = 2.0 * cpu_us("YCSB A") / (cpu_us("GET R=2") + cpu_us("durable PUT"));
    let (tables, versions) = (tables.join("\n\n"), [etcd.version.as_str(), &nats.version, &valkey.version].join("\n"));
    Ok(format!("{tables}\n\nYCSB A takes Rondo {mixed:.2} times the mean CPU time of a GET and a PUT.\n\n{versions}"))
}

/// The same workload for `rondo bench`.
fn arguments(sizes: &Sizes, Workload { put_percent, zipf, .. }: Workload) -> String {
    let distribution = zipf.map_or("uniform".into(), |exponent| format!("zipf:{exponent}"));
    let mix = format!("get={},put={put_percent}", 100 - put_percent);
    format!("--keys {} --distribution {distribution} --mix {mix}", sizes.keys)
}

/// Each peer's figure is followed by Rondo's, as a multiple of it.
fn table(title: &str, rows: &[(&str, Row)], decimals: usize, figure: fn(&Figures) -> f64) -> String {
    let mut table = format!("| {title} | {} |\n|---|---|---|---|---|", SYSTEMS.join(" | "));
    for (name, row) in rows {
        let ours = figure(&row[0]);
        let cell = |theirs: f64| format!("{theirs:.decimals$} ({:.2}×)", ours / theirs);
        let peers = Vec::from_iter((1..SYSTEMS.len()).map(|at| row.get(at).map(figure).map_or("–".into(), cell)));
        table.push_str(&format!("\n| {name} | {ours:.decimals$} | {} |", peers.join(" | ")));
    }
    table
}
