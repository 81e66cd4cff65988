//! Lets a fourth node join three that hold data: first without clients, then under a steady load.

use std::net::SocketAddr;
use std::ops::Range;
use std::process::Command;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use crate::bench::{self, Figures, median, preload};
use crate::copy::{Copied, copy_file, stream_file};
use crate::growth::store;
use crate::process::{Cluster, Running, json, local, program};
use crate::{Result, Sizes};

/// Size of the values that move.
const VALUE_KIB: u64 = 16;
/// What `rondo dev` calls the fourth node, and how far its client port is from the first one's.
const NEW: (&str, u16) = ("n4", 30);
/// Interval between two requests for the progress.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The number of parts of the load before a join, and after it. The p99 of single parts varies by a factor of two.
const QUIET_PARTS: usize = 7;

/// How the fourth node has joined.
struct Join {
    /// Bytes that have arrived at it, and from when until when they did.
    bytes: u64,
    copying: Range<Instant>,
    /// From the start of its process until the other nodes have deleted what they do not own any more.
    took: Duration,
}

/// A join without clients, and a stream of a file right before it.
struct Idle {
    join: Join,
    /// CPU time of all four nodes.
    cpu_seconds: f64,
    stream: Copied,
}

impl Idle {
    fn share(&self) -> f64 {
        self.join.mib_per_second() / self.stream.mib_per_second()
    }
}

/// A join under load.
struct Loaded {
    join: Join,
    /// Requests per second: a third of what the three nodes can do.
    rate: f64,
    before: Vec<Figures>,
    /// The parts while data arrived at the new node.
    during: Vec<Figures>,
    after: Vec<Figures>,
}

impl Loaded {
    /// How many times as high p99 is during the join as before.
    fn rise(&self) -> f64 {
        median(&self.during).p99_ms / median(&self.before).p99_ms
    }
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    eprintln!("copying a file");
    let file = copy_file(sizes)?;
    let rounds = (0..sizes.rounds).map(|_| Ok((idle(sizes)?, under_load(sizes)?))).collect::<Result<Vec<_>>>()?;
    let speeds = listed(&rounds, |(idle, loaded)| loaded.join.mib_per_second() / idle.join.mib_per_second());
    let (idle, loaded): (Vec<_>, Vec<_>) = rounds.into_iter().unzip();
    let (shares, rises) = (listed(&idle, Idle::share), listed(&loaded, Loaded::rise));
    let Idle { join: idle, cpu_seconds, stream } = median_round(idle, |idle| idle.join.mib_per_second());
    let Loaded { join, rate, before, during, after } = median_round(loaded, Loaded::rise);
    Ok(format!(
        "{} GiB on each of three nodes, values of {VALUE_KIB} KiB, in {}\n\n\
         | | GiB | seconds | MiB/s | CPU s/GiB, all nodes | whole join, s |\n|---|---|---|---|---|---|\n\
         | a fourth node joins, no clients | {} | {:.0} |\n\
         | a fourth node joins, {rate:.0} requests/s | {} | {:.0} |\n\
         | one thread copies a file | {} | – |\n\
         | one core sends a file to itself and writes it | {} | – |\n\n\
         Speed of the join without clients, as a share of the last row, in each round: {shares}.\n\
         Speed under load, as a share of that without clients, in each round: {speeds}.\n\
         p99 while the new node copies, as a multiple of that before, in each round: {rises}.\n\
         The tables have the median rounds.\n\n\
         | {rate:.0} requests/s | p99 ms, median of parts of {} | highest |\n|---|---|---|\n\
         | before the join | {} |\n\
         | while the new node copies | {} |\n\
         | after the join | {} |",
        sizes.join_gib,
        sizes.directory.display(),
        idle.copied(Some(cpu_seconds)).cells(),
        idle.took.as_secs_f64(),
        join.copied(None).cells(),
        join.took.as_secs_f64(),
        file.cells(),
        stream.cells(),
        sizes.duration,
        p99(&before),
        p99(&during),
        p99(&after),
    ))
}

/// Lists a figure of all rounds.
fn listed<T>(rounds: &[T], figure: fn(&T) -> f64) -> String {
    rounds.iter().map(|round| format!("{:.2}", figure(round))).collect::<Vec<_>>().join(", ")
}

/// Returns the round with the median figure.
fn median_round<T>(mut rounds: Vec<T>, figure: fn(&T) -> f64) -> T {
    rounds.sort_by(|a, b| figure(a).total_cmp(&figure(b)));
    rounds.swap_remove(rounds.len() / 2)
}

/// Returns two cells of a table: the median and the highest p99 of the parts.
fn p99(parts: &[Figures]) -> String {
    let highest = parts.iter().map(|part| part.p99_ms).fold(0.0, f64::max);
    format!("{:.2} | {highest:.2}", median(parts).p99_ms)
}

/// Starts three nodes and stores the data that will move.
fn filled(sizes: &Sizes) -> Result<Cluster> {
    let cluster = Cluster::start(sizes, 3)?;
    let keys = sizes.join_bytes() / (VALUE_KIB << 10);
    store(sizes, &cluster, "data", &format!("--bucket data --keys {keys} --value-size {VALUE_KIB}KiB"))?;
    Ok(cluster)
}

/// Measures a join without clients.
fn idle(sizes: &Sizes) -> Result<Idle> {
    let mut cluster = filled(sizes)?;
    let stream = stream_file(sizes)?;
    let before = cluster.cpu_seconds()?;
    eprintln!("a fourth node joins");
    let join = add_node(sizes, &cluster)?;
    // The new node's CPU time counts from its start, so it needs no value from before.
    cluster.clients.push(local(sizes.port + NEW.1));
    eprintln!("join: {}; stream: {}", join.copied(None).cells(), stream.cells());
    Ok(Idle { join, cpu_seconds: cluster.cpu_seconds()? - before, stream })
}

/// Measures a join while clients send requests at a fixed rate.
fn under_load(sizes: &Sizes) -> Result<Loaded> {
    let cluster = filled(sizes)?;
    let (endpoints, keys) = (cluster.endpoints(), format!("--bucket load --keys {}", sizes.keys));
    preload(sizes, &endpoints, &keys)?;
    let load = format!("{keys} --mix get=80,put=20");
    let rate = (bench::rounds(sizes, &endpoints, &load)?.requests_per_second / 3.0).round();
    // The load runs in parts, because the end of the join is not known before.
    let short = Sizes { warmup: "0s".into(), ..sizes.clone() };
    let part = || bench::run(&short, &endpoints, &format!("{load} --rate {rate}"));

    eprintln!("{rate} requests/s before the join");
    let before = (0..QUIET_PARTS).map(|_| part()).collect::<Result<Vec<_>>>()?;
    eprintln!("a fourth node joins");
    let (join, parts) = thread::scope(|scope| -> Result<_> {
        let joining = scope.spawn(|| add_node(sizes, &cluster));
        let mut parts = Vec::new();
        while !joining.is_finished() {
            let began = Instant::now();
            let figures = part()?;
            parts.push((began + began.elapsed() / 2, figures));
        }
        let join = joining.join().map_err(|_| "the thread that adds the node has panicked")??;
        Ok((join, parts))
    })?;
    let during = parts.into_iter().filter(|(middle, _)| join.copying.contains(middle));
    let during: Vec<Figures> = during.map(|(_, figures)| figures).collect();
    if during.is_empty() {
        return Err(format!("the new node copied for less than {}; raise BENCH_JOIN_GIB", sizes.duration).into());
    }
    let after = (0..QUIET_PARTS).map(|_| part()).collect::<Result<Vec<_>>>()?;
    eprintln!("join: {}", join.copied(None).cells());
    eprintln!("p99 before: {}; during: {}; after: {}", p99(&before), p99(&during), p99(&after));
    Ok(Loaded { join, rate, before, during, after })
}

/// Starts a fourth node, and waits until nothing moves any more.
fn add_node(sizes: &Sizes, cluster: &Cluster) -> Result<Join> {
    let log = cluster.directory.path().join("add.log");
    let mut command = Command::new(program("rondo")?);
    command.args(["dev", "add", "--base-port", &sizes.port.to_string()]);
    let began = Instant::now();
    let mut adding = Running::start(command, &log)?;
    let mut join = Join { bytes: 0, copying: began..began, took: Duration::ZERO };
    while !adding.has_succeeded()? {
        join.observe(cluster.clients[0])?;
        sleep(CHECK_INTERVAL);
    }
    join.took = began.elapsed();
    if join.bytes == 0 { Err("no data has arrived at the new node".into()) } else { Ok(join) }
}

impl Join {
    /// Asks a node how much has arrived at the new one.
    fn observe(&mut self, client: SocketAddr) -> Result<()> {
        let transfers = json(client, "/v1/transfers")?;
        let mut members = transfers["members"].as_array().into_iter().flatten();
        let new = members.find(|member| member["name"] == NEW.0);
        // After the last copy, the node reports 0 again.
        let bytes = new.and_then(|member| member["bytes_done"].as_u64()).unwrap_or_default();
        if bytes > self.bytes {
            (self.bytes, self.copying.end) = (bytes, Instant::now());
        } else if self.bytes == 0 {
            self.copying.start = Instant::now();
        }
        Ok(())
    }

    fn mib_per_second(&self) -> f64 {
        self.copied(None).mib_per_second()
    }

    fn copied(&self, cpu_seconds: Option<f64>) -> Copied {
        let seconds = (self.copying.end - self.copying.start).as_secs_f64();
        Copied { bytes: self.bytes, seconds, cpu_seconds }
    }
}
