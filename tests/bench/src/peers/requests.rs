//! Single reads and writes, in alternating runs of all systems.

use std::collections::BTreeSet;

use super::choice::System;
use super::load::{Protocol, Read, Servers, Workload};
use super::table::{Cells, table};
use crate::bench::{self, Figures, median};
use crate::process::Cluster;
use crate::{Result, Sizes};

const YCSB_A: Workload = Workload { put_percent: 50, read: Read::Latest, zipf: Some(0.99) };

/// Writes with an `Idempotency-Key` have buckets of their own, because their receipts would make the other requests dearer.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Bucket {
    Plain,
    Keyed,
    Registers,
    KeyedRegisters,
}

impl Bucket {
    fn name(self) -> &'static str {
        match self {
            Self::Plain => "bench",
            Self::Keyed => "keyed",
            Self::Registers => "registers",
            Self::KeyedRegisters => "keyed-registers",
        }
    }

    fn is_linearizable(self) -> bool {
        matches!(self, Self::Registers | Self::KeyedRegisters)
    }

    fn preload(self, sizes: &Sizes, cluster: &Cluster) -> Result<()> {
        if self.is_linearizable() {
            return bench::preload_linearizable(sizes, cluster, self.name());
        }
        bench::preload(sizes, &cluster.endpoints(), &format!("--keys {} --bucket {}", sizes.keys, self.name()))
    }
}

/// What all systems do, and how Rondo does it.
#[derive(Clone, Copy)]
pub(super) struct Row {
    /// Its name in `BENCH_ROWS`.
    pub(super) id: &'static str,
    name: &'static str,
    workload: Workload,
    bucket: Bucket,
    /// Further arguments for `rondo bench`.
    line: &'static str,
}

impl Row {
    const fn new(id: &'static str, name: &'static str, workload: Workload, line: &'static str) -> Self {
        Self { id, name, workload, bucket: Bucket::Plain, line }
    }

    const fn within(self, bucket: Bucket) -> Self {
        Self { bucket, ..self }
    }

    pub(super) fn is_headline(&self) -> bool {
        [GET, LIBRARY_PUT, PLAIN_PUT, LEADER_PUT].iter().any(|row| row.id == self.id)
    }

    /// The arguments for `rondo bench`.
    fn arguments(&self, sizes: &Sizes) -> String {
        let Workload { put_percent, zipf, .. } = self.workload;
        let distribution = zipf.map_or("uniform".into(), |exponent| format!("zipf:{exponent}"));
        let (mix, bucket) = (format!("get={},put={put_percent}", 100 - put_percent), self.bucket.name());
        format!("--keys {} --distribution {distribution} --mix {mix} --bucket {bucket} {}", sizes.keys, self.line)
    }
}

const GET: Row = Row::new("get", "GET R=2", Workload::GET, "--r 2");
const MIXED: Row = Row::new("ycsb-a", "YCSB A", YCSB_A, "--r 2 --w 2");
const PLAIN_PUT: Row = Row::new("plain-put", "plain PUT", Workload::PUT, "--w 2");
const LIBRARY_PUT: Row =
    Row::new("library-put", "PUT as the libraries send it", Workload::PUT, "--w 2 --idempotency-keys --route")
        .within(Bucket::Keyed);
const LEADER_PUT: Row =
    Row::new("leader-put", "linearizable PUT, sent to the leader", Workload::PUT, "--route").within(Bucket::Registers);

pub(super) const ALL: [Row; 11] = [
    Row::new("get-r1", "GET R=1", Workload { read: Read::AnyCopy, ..Workload::GET }, "--r 1"),
    GET,
    Row::new("linearizable-get", "linearizable GET", Workload::GET, "").within(Bucket::Registers),
    Row::new("ycsb-c", "YCSB C", Workload { put_percent: 0, ..YCSB_A }, "--r 2"),
    Row::new("ycsb-b", "YCSB B", Workload { put_percent: 5, ..YCSB_A }, "--r 2 --w 2"),
    MIXED,
    LIBRARY_PUT,
    PLAIN_PUT,
    Row::new("linearizable-put", "linearizable PUT", Workload::PUT, "").within(Bucket::Registers),
    LEADER_PUT,
    Row::new(
        "linearizable-library-put",
        "linearizable PUT as the libraries send it",
        Workload::PUT,
        "--idempotency-keys --route",
    )
    .within(Bucket::KeyedRegisters),
];

/// A system that Rondo is compared with.
pub(super) struct Peer<'a> {
    system: System,
    pub(super) version: &'a str,
    run: Box<dyn Fn(Workload) -> Result<Figures> + 'a>,
}

impl<'a> Peer<'a> {
    pub(super) fn new<P: Protocol>(system: System, servers: &'a Servers<P>, sizes: &'a Sizes) -> Self {
        Self { system, version: &servers.version, run: Box::new(|workload| servers.run(sizes, workload)) }
    }

    /// Only etcd promises the same as a linearizable bucket.
    fn is_comparable(&self, row: &Row) -> bool {
        self.system == System::Etcd || !row.bucket.is_linearizable()
    }
}

/// The medians of one row.
struct Results {
    name: &'static str,
    ours: Option<Figures>,
    /// In the order of the peers.
    theirs: Vec<Option<Figures>>,
}

/// Returns the tables.
pub(super) fn run(sizes: &Sizes, cluster: Option<&Cluster>, peers: &[Peer<'_>], rows: &[Row]) -> Result<String> {
    if let Some(cluster) = cluster {
        let buckets = BTreeSet::from_iter(rows.iter().map(|row| row.bucket));
        buckets.into_iter().try_for_each(|bucket| bucket.preload(sizes, cluster))?;
    }
    // Reads come first, so that no system is still busy with earlier writes.
    let (reads, writes): (Vec<Row>, Vec<Row>) = rows.iter().partition(|row| row.workload.put_percent == 0);
    let mut results = measure(sizes, cluster, peers, &reads)?;
    results.extend(measure(sizes, cluster, peers, &writes)?);
    let mut parts = vec![
        compare("requests/s", peers, &results, 0, |figures| figures.requests_per_second),
        compare("CPU µs, all servers", peers, &results, 1, |figures| figures.cpu_us),
        compare("p99 ms", peers, &results, 1, |figures| figures.p99_ms),
    ];
    let cpu_us = |row: Row| Some(results.iter().find(|results| results.name == row.name)?.ours?.cpu_us);
    if let [Some(mixed), Some(get), Some(put)] = [MIXED, GET, PLAIN_PUT].map(cpu_us) {
        let ratio = 2.0 * mixed / (get + put);
        parts.push(format!("YCSB A takes Rondo {ratio:.2} times the mean CPU time of a GET and a PUT."));
    }
    Ok(parts.join("\n\n"))
}

/// Each round has all rows, so that a slow minute of the machine distorts no comparison between them.
fn measure(sizes: &Sizes, cluster: Option<&Cluster>, peers: &[Peer<'_>], rows: &[Row]) -> Result<Vec<Results>> {
    let mut workloads = Vec::from_iter(rows.iter().map(|row| row.workload));
    workloads.dedup();
    let mut ours = vec![Vec::new(); rows.len()];
    let mut theirs = vec![vec![Vec::new(); peers.len()]; workloads.len()];
    for round in 1..=sizes.rounds {
        for (row, runs) in rows.iter().zip(&mut ours) {
            eprintln!("{}, round {round} of {}", row.name, sizes.rounds);
            if let Some(cluster) = cluster {
                runs.push(bench::run(sizes, &cluster.endpoints(), &row.arguments(sizes))?);
            }
        }
        for (workload, runs) in workloads.iter().zip(&mut theirs) {
            for (peer, runs) in peers.iter().zip(runs) {
                runs.push((peer.run)(*workload)?);
            }
        }
    }
    let results = |(row, ours): (&Row, &Vec<Figures>)| {
        let same = workloads.iter().zip(&theirs).filter(|(workload, _)| **workload == row.workload);
        let theirs = peers.iter().zip(same.flat_map(|(_, runs)| runs));
        Results {
            name: row.name,
            ours: cluster.map(|_| median(ours)),
            theirs: theirs.map(|(peer, runs)| peer.is_comparable(row).then(|| median(runs))).collect(),
        }
    };
    Ok(rows.iter().zip(&ours).map(results).collect())
}

fn compare(title: &str, peers: &[Peer<'_>], rows: &[Results], decimals: usize, figure: fn(&Figures) -> f64) -> String {
    let systems = [System::Rondo].into_iter().chain(peers.iter().map(|peer| peer.system));
    let line = |row: &Results| {
        let ours = row.ours.as_ref().map(figure);
        let cells = Cells::new(row.name, decimals).plain(ours);
        row.theirs.iter().fold(cells, |cells, theirs| cells.peer(theirs.as_ref().map(figure), ours))
    };
    table(title, &Vec::from_iter(systems.map(System::name)), rows.iter().map(line))
}
