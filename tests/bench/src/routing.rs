//! What a request costs 3, 6 and 12 nodes if the Rust client sends it to any node, and if it sends it to a replica.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_client::{Builder, Client};
use tokio::task::JoinSet;

use crate::process::{Cluster, get};
use crate::{Result, Sizes};

const NODES: [u16; 3] = [3, 6, 12];
/// Requests in flight for each node.
const WORKERS_PER_NODE: usize = 21;
const VALUE: &[u8] = &[b'x'; 1_024];

/// The title of each column, the beginning of the metrics that it sums, and their factor.
const COLUMNS: [(&str, &str, f64); 4] = [
    ("CPU µs", "process_cpu_seconds_total ", 1e6),
    ("operations sent to peers", "rondo_peer_operations_total{", 1.0),
    ("batches of them", "rondo_peer_batches_total{", 1.0),
    ("fsyncs", "rondo_engine_fsyncs_total ", 1.0),
];

/// What a request costs all nodes together, in the order of `COLUMNS`.
type Costs = [f64; COLUMNS.len()];

#[derive(Clone, Copy, Debug)]
enum Kind {
    Get,
    Put,
}

/// A cluster, with a client that uses any node and one that routes.
struct Subject {
    cluster: Cluster,
    clients: [(&'static str, Client); 2],
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    // With one thread, the requests would wait in the client instead of at the nodes.
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(compare(sizes))
}

async fn compare(sizes: &Sizes) -> Result<String> {
    let time = |text: &str| rondo_text::duration(text).ok_or_else(|| format!("{text:?} is no duration"));
    let (warmup, duration) = (time(&sizes.warmup)?, time(&sizes.duration)?);
    let mut subjects = Vec::new();
    for nodes in NODES {
        subjects.push(Subject::start(sizes, nodes).await?);
    }
    let ways: Vec<_> = subjects.iter().flat_map(|of| of.clients.iter().map(|way| (&of.cluster, way))).collect();
    let titles = COLUMNS.map(|(title, ..)| title).join(" | ");
    let mut table = format!("| | nodes | sent to | requests/s | {titles} |\n|{}", "---|".repeat(4 + COLUMNS.len()));
    let mut notes = String::new();
    for kind in [Kind::Get, Kind::Put] {
        let (name, mut runs) = (format!("{kind:?}").to_uppercase(), vec![Vec::new(); ways.len()]);
        for round in 1..=sizes.rounds {
            eprintln!("{name}, round {round} of {}", sizes.rounds);
            for ((cluster, (_, client)), runs) in ways.iter().zip(&mut runs) {
                measure(cluster, client, kind, sizes.keys, warmup).await?;
                runs.push(measure(cluster, client, kind, sizes.keys, duration).await?);
            }
        }
        let mut cpu = Vec::new();
        for ((cluster, (way, _)), mut runs) in ways.iter().zip(runs) {
            runs.sort_by(|one, other| one.1[0].total_cmp(&other.1[0]));
            let (rate, [cpu_us, counts @ ..]) = *runs.get(runs.len() / 2).ok_or("BENCH_ROUNDS is 0")?;
            let (nodes, counts) = (cluster.clients.len(), counts.map(|count| format!("{count:.2}")).join(" | "));
            table.push_str(&format!("\n| {name} | {nodes} | {way} | {rate:.0} | {cpu_us:.0} | {counts} |"));
            cpu.push(cpu_us);
        }
        notes.push_str(&format!("\nA routed {name} costs 12 nodes {:.2} times what it costs 3.", cpu[5] / cpu[1]));
    }
    for Subject { cluster, .. } in &subjects {
        let before = totals(cluster)?[0];
        tokio::time::sleep(duration).await;
        let idle_ms = (totals(cluster)?[0] - before) / 1e3 / duration.as_secs_f64();
        notes.push_str(&format!("\nWithout requests, {} nodes use {idle_ms:.0} ms a second.", cluster.clients.len()));
    }
    Ok(format!("{table}\n{notes}"))
}

impl Subject {
    async fn start(sizes: &Sizes, nodes: u16) -> Result<Self> {
        let cluster = Cluster::start(&Sizes { port: sizes.port + 20 * nodes, ..sizes.clone() }, nodes)?;
        let builder = || Builder::parse(&cluster.endpoints());
        let (plain, routing) = (builder()?.without_routing().build()?, builder()?.build()?);
        let keys: Vec<_> = (0..sizes.keys).map(|key| key.to_string()).collect();
        for part in keys.chunks(1_000) {
            let results = plain.batch(part.iter().map(|key| plain.put("bench", key, VALUE).w("all"))).await?;
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
        Ok(Self { cluster, clients: [("any node", plain), ("an owner", routing)] })
    }
}

/// Returns the requests per second, and their costs.
async fn measure(cluster: &Cluster, client: &Client, kind: Kind, keys: u64, time: Duration) -> Result<(f64, Costs)> {
    let (count, before, began) = (WORKERS_PER_NODE * cluster.clients.len(), totals(cluster)?, Instant::now());
    let mut workers = JoinSet::new();
    for worker in 0..count {
        // No two workers share a key, so there are no siblings.
        let (client, own) = (client.via(worker), (worker as u64..keys).step_by(count).cycle());
        workers.spawn(async move {
            let mut done = 0;
            for key in own.take_while(|_| began.elapsed() < time) {
                match kind {
                    Kind::Put => drop(client.put("bench", &key.to_string(), Bytes::from_static(VALUE)).await?),
                    Kind::Get => drop(client.get("bench", &key.to_string()).await?),
                }
                done += 1;
            }
            rondo_client::Result::Ok(done)
        });
    }
    let done = f64::from(workers.join_all().await.into_iter().sum::<rondo_client::Result<u32>>()?);
    let (rate, after) = (done / began.elapsed().as_secs_f64(), totals(cluster)?);
    Ok((rate, std::array::from_fn(|column| (after[column] - before[column]) / done)))
}

/// Returns the sums of all nodes since their start.
pub(crate) fn totals(cluster: &Cluster) -> Result<Costs> {
    let pages = cluster.clients.iter().map(|client| get(*client, "/metrics")).collect::<Option<String>>();
    let pages = pages.ok_or("a node has no metrics")?;
    Ok(COLUMNS.map(|(_, metric, factor)| {
        let lines = pages.lines().filter(|line| line.starts_with(metric));
        factor * lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum::<f64>()
    }))
}
