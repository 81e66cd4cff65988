//! Overwrites many keys for minutes, and compares that rate with short bursts of the same load on few keys.
//!
//! A burst ends before a store flushes, merges, or reads a cold row. PUTs go at full speed, and GETs on a fixed schedule, so
//! that each system has the same reads beside its writes. Each system runs alone, on new servers: its work in the background
//! would slow the other one down.

use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::choice::{Choice, System};
use super::etcd::Etcd;
use super::load::{Plan, Servers, Tally, Workload};
use super::table::{Cells, table};
use crate::process::Cluster;
use crate::sizes::duration;
use crate::{Result, Sizes, bench};

/// The rate is shown for this many equal parts of the time.
const PARTS: u32 = 10;
const GETS_PER_SECOND: u32 = 750;
/// Enough to keep the schedule while GETs take 40 ms.
const GET_CONNECTIONS: u16 = 32;
/// Larger batches store the keys sooner.
const PRELOAD_CONNECTIONS: u16 = 192;
/// One stall must not end a long measurement. This many requests of a connection to etcd may fail in one run.
const FAILURES_MAX: u64 = 100;
/// Each of Rondo's buckets has half of the keys, of the connections and of the GETs.
const BUCKETS: [&str; 2] = ["eventual", "linearizable"];

/// The results of one kind of request in one run.
#[derive(Clone, Copy)]
struct Flow {
    /// Only successful requests count.
    per_second: f64,
    p99_ms: f64,
    failures: u64,
}

impl Flow {
    fn of_report(report: &Value) -> Result<Self> {
        let number = |value: &Value| value.as_f64().ok_or_else(|| format!("a figure is missing in {report}"));
        if let Some(first) = report["first_unexpected"].as_str() {
            eprintln!("requests have failed; the first: {first}");
        }
        let failures = number(&report["unexpected"])?;
        Ok(Self {
            per_second: (number(&report["requests"])? - failures).max(0.0) / number(&report["seconds"])?,
            p99_ms: report["latency_us"]["all"]["p99"].as_f64().unwrap_or(f64::NAN) / 1e3,
            failures: failures as u64,
        })
    }

    fn of_tally(tally: &Tally, time: Duration) -> Self {
        let per_second = tally.latencies.len() as f64 / time.as_secs_f64();
        Self { per_second, p99_ms: tally.quantile_ms(0.99), failures: tally.failures }
    }

    /// Adds a flow of the same time. The p99 is that of the slower one.
    fn beside(self, other: Self) -> Self {
        Self {
            per_second: self.per_second + other.per_second,
            p99_ms: self.p99_ms.max(other.p99_ms),
            failures: self.failures + other.failures,
        }
    }
}

/// The results of one run.
#[derive(Clone, Copy)]
struct Part {
    puts: Flow,
    gets: Flow,
    /// The PUTs a second that were linearizable. The buckets have as many connections, but not the same speed.
    linearizable_per_second: f64,
    /// CPU time of all servers for each second of the run.
    cores: f64,
}

/// The servers of a system under this load.
trait Store {
    /// Stores every key once.
    fn preload(&self, keys: u64) -> Result<()>;

    /// Runs with different seeds choose different keys.
    fn send(&self, connections: u16, keys: u64, time: Duration, seed: u64) -> Result<Part>;
}

impl Store for Cluster {
    fn preload(&self, keys: u64) -> Result<()> {
        BUCKETS.iter().try_for_each(|bucket| {
            let line = format!(
                "--bucket {bucket} --keys {} --route --preload --mix get --requests 1 --warmup 0s",
                keys.div_ceil(2)
            );
            bench::report(PRELOAD_CONNECTIONS, &self.endpoints(), &line).map(drop)
        })
    }

    fn send(&self, connections: u16, keys: u64, time: Duration, seed: u64) -> Result<Part> {
        let common = format!("--keys {} --route --warmup 0s --duration {}ms", keys.div_ceil(2), time.as_millis());
        let in_both = |connections: u16, line: String| {
            let (endpoints, connections) = (self.endpoints(), connections.div_ceil(2));
            let run = |bucket| bench::report(connections, &endpoints, &format!("--bucket {bucket} {common} {line}"));
            let (eventual, linearizable) = at_once(|| run(BUCKETS[0]), || run(BUCKETS[1]))?;
            Ok([Flow::of_report(&eventual)?, Flow::of_report(&linearizable)?])
        };
        let cpu_seconds = self.cpu_seconds()?;
        let (puts, gets) = at_once(
            || in_both(connections, format!("--mix put --idempotency-keys --seed {}", 2 * seed)),
            || in_both(GET_CONNECTIONS, format!("--mix get --rate {} --seed {}", GETS_PER_SECOND / 2, 2 * seed + 1)),
        )?;
        Ok(Part {
            puts: puts[0].beside(puts[1]),
            gets: gets[0].beside(gets[1]),
            linearizable_per_second: puts[1].per_second,
            cores: (self.cpu_seconds()? - cpu_seconds) / time.as_secs_f64(),
        })
    }
}

impl Store for Servers<Etcd> {
    fn preload(&self, keys: u64) -> Result<()> {
        self.load(Plan::new(Workload::PUT, keys, PRELOAD_CONNECTIONS)).map(drop)
    }

    fn send(&self, connections: u16, keys: u64, time: Duration, seed: u64) -> Result<Part> {
        let puts = Plan::new(Workload::PUT, keys, connections);
        let puts = Plan { duration: Some(time), seed: 2 * seed, failures_max: FAILURES_MAX, ..puts };
        let (rate, seed) = (Some(GETS_PER_SECOND), 2 * seed + 1);
        let gets = Plan { workload: Workload::GET, connections: GET_CONNECTIONS, rate, seed, ..puts };
        let (cpu_seconds, begin) = (self.cpu_seconds()?, Instant::now());
        let (puts, gets) = at_once(|| self.load(puts), || self.load(gets))?;
        // The tallies include the responses that came after the time.
        let time = begin.elapsed();
        let (puts, gets) = (Flow::of_tally(&puts, time), Flow::of_tally(&gets, time));
        let cores = (self.cpu_seconds()? - cpu_seconds) / time.as_secs_f64();
        Ok(Part { puts, gets, linearizable_per_second: puts.per_second, cores })
    }
}

fn at_once<T: Send>(one: impl FnOnce() -> Result<T> + Send, other: impl FnOnce() -> Result<T>) -> Result<(T, T)> {
    thread::scope(|scope| {
        let (one, other) = (scope.spawn(one), other());
        Ok((one.join().map_err(|_| "a thread of the load has panicked")??, other?))
    })
}

/// All runs of one system.
struct Results {
    /// The round with the median rate.
    burst: Part,
    parts: Vec<Part>,
}

impl Results {
    fn measure(sizes: &Sizes, system: System, store: &impl Store) -> Result<Self> {
        let mut seed = 0;
        let mut send = |what: &str, keys, time| -> Result<Part> {
            seed += 1;
            let part = store.send(sizes.connections, keys, time, seed)?;
            eprintln!("{}, {what}: {:.0} PUTs/s", system.name(), part.puts.per_second);
            Ok(part)
        };
        let (warmup, burst) = (duration(&sizes.warmup)?, duration(&sizes.duration)?);
        store.preload(sizes.keys)?;
        if !warmup.is_zero() {
            send("warm-up", sizes.keys, warmup)?;
        }
        let mut bursts = (0..sizes.rounds).map(|_| send("burst", sizes.keys, burst)).collect::<Result<Vec<_>>>()?;
        bursts.sort_by(|one, other| one.puts.per_second.total_cmp(&other.puts.per_second));

        eprintln!("{}: storing {} keys", system.name(), sizes.sustained_keys);
        store.preload(sizes.sustained_keys)?;
        let part = |number| send(&format!("part {number} of {PARTS}"), sizes.sustained_keys, sizes.sustained / PARTS);
        Ok(Self { burst: bursts[bursts.len() / 2], parts: (1..=PARTS).map(part).collect::<Result<_>>()? })
    }

    fn sum(&self, figure: fn(&Part) -> f64) -> f64 {
        self.parts.iter().map(figure).sum()
    }

    fn mean(&self, figure: fn(&Part) -> f64) -> f64 {
        self.sum(figure) / f64::from(PARTS)
    }

    fn worst(&self, figure: fn(&Part) -> f64) -> f64 {
        self.parts.iter().map(figure).fold(0.0, f64::max)
    }

    fn puts_per_second(&self) -> f64 {
        self.mean(|part| part.puts.per_second)
    }
}

/// Returns the tables.
pub(super) fn run(sizes: &Sizes, choice: &Choice) -> Result<String> {
    let ours = choice.has(System::Rondo).then(|| of_rondo(sizes)).transpose()?;
    let (theirs, version) = choice.has(System::Etcd).then(|| of_etcd(sizes)).transpose()?.unzip();
    let tables = tables(sizes, [ours.as_ref(), theirs.as_ref()]);
    Ok(Vec::from_iter(tables.into_iter().chain(version)).join("\n\n"))
}

fn of_rondo(sizes: &Sizes) -> Result<Results> {
    let cluster = Cluster::start(sizes, 3)?;
    cluster.rondo(&["bucket", "set", BUCKETS[1], "mode=linearizable"])?;
    Results::measure(sizes, System::Rondo, &cluster)
}

/// Also returns the version.
fn of_etcd(sizes: &Sizes) -> Result<(Results, String)> {
    let directory = super::directory(sizes)?;
    let servers = Servers::<Etcd>::start(&Sizes { keys: 0, ..sizes.clone() }, directory.path())?;
    Ok((Results::measure(sizes, System::Etcd, &servers)?, servers.version.clone()))
}

fn tables(sizes: &Sizes, systems: [Option<&Results>; 2]) -> [String; 2] {
    let compared = |name: &str, decimals, figure: &dyn Fn(&Results) -> f64| {
        let [ours, theirs] = systems.map(|results| results.map(figure));
        Cells::new(name, decimals).plain(ours).peer(theirs, ours)
    };
    let plain = |name: &str, decimals, figure: fn(&Results) -> f64| {
        systems.into_iter().fold(Cells::new(name, decimals), |cells, results| cells.plain(results.map(figure)))
    };
    let (seconds, keys) = (sizes.sustained.as_secs_f64(), sizes.sustained_keys);
    let summary = [
        compared(&format!("PUTs/s in a burst on {} keys", sizes.keys), 0, &|it| it.burst.puts.per_second),
        compared(&format!("PUTs/s for {seconds} s on {keys} keys"), 0, &Results::puts_per_second),
        plain("sustained, of the burst", 2, |it| it.puts_per_second() / it.burst.puts.per_second),
        plain("linearizable PUTs/s, sustained", 0, |it| it.mean(|part| part.linearizable_per_second)),
        plain("GETs/s, sustained", 0, |it| it.mean(|part| part.gets.per_second)),
        compared("CPU µs for a PUT and its share of GETs, burst", 0, &|it| {
            it.burst.cores * 1e6 / it.burst.puts.per_second
        }),
        compared("the same, sustained", 0, &|it| it.mean(|part| part.cores) * 1e6 / it.puts_per_second()),
        compared("p99 ms of PUTs, worst part", 1, &|it| it.worst(|part| part.puts.p99_ms)),
        compared("p99 ms of GETs, worst part", 1, &|it| it.worst(|part| part.gets.p99_ms)),
        plain("failed requests", 0, |it| it.sum(|part| part.puts.beside(part.gets).failures as f64)),
    ];
    let over_time = (1..=PARTS).map(|number| {
        let end = sizes.sustained * number / PARTS;
        compared(&format!("until {} s", end.as_secs_f64()), 0, &|it| it.parts[number as usize - 1].puts.per_second)
    });
    let columns = [System::Rondo, System::Etcd].map(System::name);
    [table("sustained writes", &columns, summary), table("PUTs/s over time", &columns, over_time)]
}
