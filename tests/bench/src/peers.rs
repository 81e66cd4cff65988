//! Compares three nodes with three servers each of etcd, NATS JetStream and Valkey, in alternating runs.

pub(crate) mod etcd;
mod load;
mod nats;
mod transfers;
mod valkey;

use crate::bench::{self, Figures, median, preload};
use crate::process::Cluster;
use crate::{Result, Sizes};
use load::{Protocol, Read, Servers, Workload};

const YCSB_A: Workload = Workload { put_percent: 50, read: Read::Latest, zipf: Some(0.99) };

/// What all systems do, and how Rondo does it.
#[derive(Clone, Copy)]
struct Row {
    name: &'static str,
    workload: Workload,
    /// Further arguments for `rondo bench`.
    line: &'static str,
}

impl Row {
    const fn new(name: &'static str, workload: Workload, line: &'static str) -> Self {
        Self { name, workload, line }
    }

    /// Only etcd promises the same as such a bucket.
    fn is_linearizable(&self) -> bool {
        self.line.contains("registers")
    }
}

const GET: Row = Row::new("GET R=2", Workload::GET, "--r 2");
const PLAIN_PUT: Row = Row::new("plain PUT", Workload::PUT, "--w 2");
/// It has a bucket of its own, because its receipts would make the other requests dearer.
const LIBRARY_PUT: Row =
    Row::new("PUT as the libraries send it", Workload::PUT, "--w 2 --bucket keyed --idempotency-keys --route");
const LEADER_PUT: Row = Row::new("linearizable PUT, sent to the leader", Workload::PUT, "--bucket registers --route");

const HEADLINE: [Row; 4] = [GET, LIBRARY_PUT, PLAIN_PUT, LEADER_PUT];
const ALL: [Row; 10] = [
    Row::new("GET R=1", Workload { read: Read::AnyCopy, ..Workload::GET }, "--r 1"),
    GET,
    Row::new("linearizable GET", Workload::GET, "--bucket registers"),
    Row::new("YCSB C", Workload { put_percent: 0, ..YCSB_A }, "--r 2"),
    Row::new("YCSB B", Workload { put_percent: 5, ..YCSB_A }, "--r 2 --w 2"),
    Row::new("YCSB A", YCSB_A, "--r 2 --w 2"),
    LIBRARY_PUT,
    PLAIN_PUT,
    Row::new("linearizable PUT", Workload::PUT, "--bucket registers"),
    LEADER_PUT,
];

/// A system that Rondo is compared with.
struct Peer<'a> {
    name: &'static str,
    version: &'a str,
    run: Box<dyn Fn(Workload) -> Result<Figures> + 'a>,
}

impl<'a> Peer<'a> {
    fn new<P: Protocol>(name: &'static str, servers: &'a Servers<P>, sizes: &'a Sizes) -> Self {
        Self { name, version: &servers.version, run: Box::new(|workload| servers.run(sizes, workload)) }
    }
}

/// The medians of one row: Rondo's, and then those of the peers. The last peers may be missing.
type Results = (&'static str, Vec<Figures>);

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let (rows, has_transfers): (&[Row], _) = match sizes.rows.as_str() {
        "" => (&ALL, true),
        "requests" => (&ALL, false),
        "headline" => (&HEADLINE, false),
        "transfers" => (&[], true),
        other => return Err(format!("BENCH_ROWS: {other:?} is none of requests, headline and transfers").into()),
    };
    let cluster = Cluster::start(sizes, 3)?;
    let directory = cluster.directory.path();
    let preloaded = Sizes { keys: if rows.is_empty() { 0 } else { sizes.keys }, ..sizes.clone() };
    let etcd = Servers::<etcd::Etcd>::start(&preloaded, directory)?;
    let has_others = rows.len() > HEADLINE.len();
    let nats = has_others.then(|| Servers::<nats::Nats>::start(sizes, directory)).transpose()?;
    let valkey = has_others.then(|| Servers::<valkey::Valkey>::start(sizes, directory)).transpose()?;
    let mut peers = vec![Peer::new("etcd", &etcd, sizes)];
    peers.extend(nats.as_ref().map(|nats| Peer::new("NATS", nats, sizes)));
    peers.extend(valkey.as_ref().map(|valkey| Peer::new("Valkey", valkey, sizes)));

    let requests = (!rows.is_empty()).then(|| requests(sizes, &cluster, &peers, rows)).transpose()?;
    let transfers = has_transfers.then(|| transfers::run(sizes, &cluster, &etcd)).transpose()?;
    let versions = Vec::from_iter(peers.iter().map(|peer| peer.version)).join("\n");
    Ok(Vec::from_iter([requests, transfers, Some(versions)].into_iter().flatten()).join("\n\n"))
}

/// The tables of single reads and writes.
fn requests(sizes: &Sizes, cluster: &Cluster, peers: &[Peer<'_>], rows: &[Row]) -> Result<String> {
    for bucket in ["bench", "keyed"] {
        preload(sizes, &cluster.endpoints(), &format!("--keys {} --bucket {bucket}", sizes.keys))?;
    }
    bench::preload_registers(sizes, cluster)?;
    // Reads come first, so that no system is still busy with earlier writes.
    let (reads, writes): (Vec<Row>, Vec<Row>) = rows.iter().partition(|row| row.workload.put_percent == 0);
    let results = [measure(sizes, cluster, peers, &reads)?, measure(sizes, cluster, peers, &writes)?].concat();
    let mut parts = vec![
        table("requests/s", peers, &results, 0, |figures| figures.requests_per_second),
        table("CPU µs, all servers", peers, &results, 1, |figures| figures.cpu_us),
        table("p99 ms", peers, &results, 1, |figures| figures.p99_ms),
    ];
    let cpu_us = |name| results.iter().find(|(row, _)| *row == name).map(|(_, figures)| figures[0].cpu_us);
    if let [Some(mixed), Some(get), Some(put)] = ["YCSB A", GET.name, PLAIN_PUT.name].map(cpu_us) {
        let ratio = 2.0 * mixed / (get + put);
        parts.push(format!("YCSB A takes Rondo {ratio:.2} times the mean CPU time of a GET and a PUT."));
    }
    Ok(parts.join("\n\n"))
}

/// Each round has all rows, so that a slow minute of the machine distorts no comparison between them.
fn measure(sizes: &Sizes, cluster: &Cluster, peers: &[Peer<'_>], rows: &[Row]) -> Result<Vec<Results>> {
    let mut workloads = Vec::from_iter(rows.iter().map(|row| row.workload));
    workloads.dedup();
    let mut ours = vec![Vec::new(); rows.len()];
    let mut theirs = vec![vec![Vec::new(); peers.len()]; workloads.len()];
    for round in 1..=sizes.rounds {
        for (row, runs) in rows.iter().zip(&mut ours) {
            eprintln!("{}, round {round} of {}", row.name, sizes.rounds);
            let line = format!("{} {}", arguments(sizes, row.workload), row.line);
            runs.push(bench::run(sizes, &cluster.endpoints(), &line)?);
        }
        for (workload, runs) in workloads.iter().zip(&mut theirs) {
            for (peer, runs) in peers.iter().zip(runs) {
                runs.push((peer.run)(*workload)?);
            }
        }
    }
    let results = |(row, ours): (&Row, &Vec<Figures>)| {
        let same = workloads.iter().zip(&theirs).filter(|(workload, _)| **workload == row.workload);
        let theirs = same.flat_map(|(_, runs)| runs).take(if row.is_linearizable() { 1 } else { peers.len() });
        (row.name, Vec::from_iter([ours].into_iter().chain(theirs).map(|runs| median(runs))))
    };
    Ok(rows.iter().zip(&ours).map(results).collect())
}

/// The same workload for `rondo bench`.
fn arguments(sizes: &Sizes, Workload { put_percent, zipf, .. }: Workload) -> String {
    let distribution = zipf.map_or("uniform".into(), |exponent| format!("zipf:{exponent}"));
    let mix = format!("get={},put={put_percent}", 100 - put_percent);
    format!("--keys {} --distribution {distribution} --mix {mix}", sizes.keys)
}

/// Each peer's figure is followed by Rondo's, as a multiple of it.
fn table(title: &str, peers: &[Peer<'_>], rows: &[Results], decimals: usize, figure: fn(&Figures) -> f64) -> String {
    let names = Vec::from_iter(peers.iter().map(|peer| peer.name)).join(" | ");
    let mut table = format!("| {title} | Rondo | {names} |\n|{}", "---|".repeat(2 + peers.len()));
    for (name, row) in rows {
        let ours = figure(&row[0]);
        let cell = |theirs: f64| format!("{theirs:.decimals$} ({:.2}×)", ours / theirs);
        let cells = Vec::from_iter((1..=peers.len()).map(|at| row.get(at).map(figure).map_or("–".into(), cell)));
        table.push_str(&format!("\n| {name} | {ours:.decimals$} | {} |", cells.join(" | ")));
    }
    table
}
