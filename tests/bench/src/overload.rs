//! Sends eight times as many requests as three nodes can carry out, and looks at what is left: successful requests, the time of
//! refusals, the memory of the nodes, and whether probes and admin routes still answer.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::bench;
use crate::process::{Cluster, get, json};
use crate::{Result, Sizes};

/// The overload, as a multiple of what the nodes can carry out.
const FACTOR: f64 = 8.0;
/// The most connections of the overload. Each has one request in flight.
const CONNECTIONS_MAX: u16 = 6_000;
/// How long the generator waits for a response.
const TIMEOUT_SECONDS: f64 = 5.0;
/// Another client asks so rarely on each of its connections that it heeds every `Retry-After`.
const PATIENT_RATE: u16 = 30;
const PATIENT_CONNECTIONS: u16 = 3 * PATIENT_RATE;
/// The options of `rondo bench`, unless `BENCH_LOAD` has others.
const LOAD: &str = "--mix get=50,put=50";
/// With the two seconds that are measured after it, the nodes have five to recover.
const RECOVERY: Duration = Duration::from_secs(3);
const PACE: Duration = Duration::from_millis(200);

/// What a client saw of one node that is not part of the load.
#[derive(Default)]
struct Seen {
    slowest_probe: Duration,
    slowest_status: Duration,
    failed: u32,
    down: u32,
    resident_mib: f64,
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    let (keys, load) = (format!("--keys {}", sizes.keys), std::env::var("BENCH_LOAD").unwrap_or(LOAD.into()));
    bench::preload(sizes, &cluster.endpoints(), &keys)?;
    let peak = bench::rounds(sizes, &cluster.endpoints(), &format!("{keys} {load}"))?.requests_per_second;
    let idle_mib = (0..3).map(|node| cluster.resident_mib(node)).collect::<Result<Vec<_>>>()?;

    let is_over = AtomicBool::new(false);
    let (rate, duration) = (FACTOR * peak, &sizes.overload);
    let send = |connections, rate: f64| {
        let times = format!("--rate {rate:.0} --duration {duration} --warmup 0s --timeout {TIMEOUT_SECONDS}s");
        bench::report(connections, &cluster.endpoints(), &format!("{keys} {load} {times}"))
    };
    // More connections would be silent for so long that the nodes close them.
    let connections = ((rate * TIMEOUT_SECONDS) as u16).clamp(1, CONNECTIONS_MAX);
    let (report, patient, seen) = thread::scope(|scope| {
        let watching: Vec<_> = cluster.clients.iter().map(|client| scope.spawn(|| watch(*client, &is_over))).collect();
        let patient = scope.spawn(|| send(PATIENT_CONNECTIONS, PATIENT_RATE.into()).ok());
        let report = send(connections, rate);
        is_over.store(true, Ordering::Relaxed);
        let seen = watching.into_iter().map(|watch| watch.join().unwrap_or_default()).collect::<Vec<_>>();
        (report, patient.join().ok().flatten(), seen)
    });
    let (report, patient) = (report?, patient.ok_or("the patient client has failed")?);
    thread::sleep(RECOVERY);
    let short = Sizes { duration: "2s".into(), warmup: "0s".into(), ..sizes.clone() };
    let after = bench::run(&short, &cluster.endpoints(), &format!("{keys} {load}"))?.requests_per_second;

    let counts = |wanted: fn(u16) -> bool| count(&report, wanted) + count(&patient, wanted);
    let seconds = report["seconds"].as_f64().unwrap_or(f64::INFINITY);
    let goodput = counts(|status| status < 300 || is_expected(status)) / seconds;
    let longest = |time: fn(&Seen) -> Duration| seen.iter().map(time).max().unwrap_or_default().as_millis();
    Ok(format!(
        "| | |\n|---|---|\n\
         | peak | {peak:.0} requests/s |\n\
         | successful at {FACTOR} times that rate | {goodput:.0} requests/s, {:.2} of the peak |\n\
         | refused (429) | {:.0} requests/s, {} |\n\
         | refusals of a client that heeds `Retry-After` | {} |\n\
         | failed otherwise | {:.0} requests |\n\
         | no response | {} |\n\
         | slowest `/readyz`; slowest `/v1/cluster` | {} ms; {} ms |\n\
         | probes without an answer; members seen as down | {}; {} |\n\
         | memory of the largest node, before and at most | {:.0} MiB; {:.0} MiB |\n\
         | three to five seconds after it | {after:.0} requests/s, {:.2} of the peak |",
        goodput / peak,
        counts(|status| status == 429) / seconds,
        refusal_times(&report),
        refusal_times(&patient),
        counts(|status| status >= 400 && status != 429 && !is_expected(status)),
        report["no_answer"],
        longest(|seen| seen.slowest_probe),
        longest(|seen| seen.slowest_status),
        seen.iter().map(|seen| seen.failed).sum::<u32>(),
        seen.iter().map(|seen| seen.down).sum::<u32>(),
        idle_mib.iter().copied().fold(0.0, f64::max),
        seen.iter().map(|seen| seen.resident_mib).fold(0.0, f64::max),
        after / peak,
    ))
}

/// Returns the number of responses with such a status.
fn count(report: &Value, wanted: fn(u16) -> bool) -> f64 {
    let all = report["statuses"].as_object().into_iter().flatten().filter_map(|(_, counts)| counts.as_object());
    let counts = all.flatten().filter(|(status, _)| status.parse().is_ok_and(wanted));
    counts.filter_map(|(_, count)| count.as_u64()).sum::<u64>() as f64
}

fn refusal_times(report: &Value) -> String {
    let ms = |quantile| report["refused_us"][quantile].as_f64().map(|us| us / 1e3);
    ms("p50").zip(ms("p99")).map_or_else(|| "-".into(), |(p50, p99)| format!("p50 {p50:.0} ms, p99 {p99:.0} ms"))
}

/// Whether a read has this status because of other requests of the load: the key has no value, or concurrent ones.
fn is_expected(status: u16) -> bool {
    [404, 409].contains(&status)
}

/// Asks a node how it is, until the load is over.
fn watch(client: SocketAddr, is_over: &AtomicBool) -> Seen {
    let mut seen = Seen::default();
    while !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        let probe = get(client, "/readyz");
        seen.slowest_probe = seen.slowest_probe.max(began.elapsed());
        seen.failed += u32::from(!probe.is_some_and(|answer| answer.starts_with("HTTP/1.1 200")));
        let began = Instant::now();
        let members = json(client, "/v1/cluster").map(|cluster| cluster["members"].clone()).unwrap_or(Value::Null);
        seen.slowest_status = seen.slowest_status.max(began.elapsed());
        let members = members.as_array().cloned().unwrap_or_default();
        seen.down += members.iter().filter(|member| member["state"] == "down").count() as u32;
        let resident = crate::process::metric(client, "process_resident_memory_bytes").unwrap_or_default();
        seen.resident_mib = seen.resident_mib.max(resident / f64::from(1 << 20));
        thread::sleep(PACE);
    }
    seen
}
