//! What an index costs: a query among many keys, a build, and a PUT.

mod builds;

use std::cell::Cell;
use std::time::Instant;

use serde_json::{Value, json};

use crate::batches;
use crate::memory::become_quiet;
use crate::process::{Cluster, get, json, request, wait};
use crate::{Result, Sizes};

const INDEXES: &str = r#"{"indexes":{"status":["/status","/created"]}}"#;
/// The second one is what queries look for. So the entries of all keys pass through the range that they read.
const STATUSES: [&str; 6] = ["new", "open", "paid", "packed", "sent", "done"];
const HITS: u64 = 10;
const QUERY: &str = "/v1/kv/orders?index=status&eq=open&reverse=true&limit=10";
const QUERIES: usize = 301;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    match &sizes.rows[..] {
        "" => Ok(format!("{}\n\n{}", queries(sizes)?, puts(sizes)?)),
        "builds" => builds::run(sizes),
        other => Err(format!("BENCH_ROWS: {other:?} is not valid; this benchmark has only \"builds\"").into()),
    }
}

/// A single node for each number of keys.
fn queries(sizes: &Sizes) -> Result<String> {
    let counts = [sizes.objects / 10, sizes.objects];
    let start = |offset| Cluster::start(&Sizes { port: sizes.port + offset, ..sizes.clone() }, 1);
    let clusters = [start(0)?, start(100)?];
    let mut table = format!("| | {} keys | {} keys | ratio |\n|---|---|---|---|", counts[0], counts[1]);
    let mut row = |name: &str, [few, many]: [f64; 2]| {
        table += &format!("\n| {name} | {few:.2} | {many:.2} | {:.2} |", many / few)
    };
    let both = |act: &dyn Fn(&Cluster, u64) -> Result<f64>| -> Result<_> {
        Ok([act(&clusters[0], counts[0])?, act(&clusters[1], counts[1])?])
    };

    row(
        "resident MiB before the build",
        both(&|cluster, keys| store(cluster, keys, 0).and_then(|()| cluster.resident_mib(0)))?,
    );
    let peaks = [Cell::new(0.0), Cell::new(0.0)];
    row("build, s", both(&|cluster, keys| build(cluster, &peaks[usize::from(keys == counts[1])]))?);
    row("most resident MiB during the build", peaks.map(Cell::into_inner));
    row("query with ten hits, ms", medians(&clusters)?);
    for status in 1..STATUSES.len() {
        clusters.iter().zip(counts).try_for_each(|(cluster, keys)| store(cluster, keys, status))?;
    }
    row("the first query after five changes of each key, ms", both(&|cluster, _| query_ms(cluster))?);
    row("later queries, ms", medians(&clusters)?);
    Ok(table)
}

/// Gives all keys a status, except for the hits, which stay open. Returns once the node is idle.
fn store(cluster: &Cluster, keys: u64, status: usize) -> Result<()> {
    let order = |key: u64| {
        let status = if key.is_multiple_of(keys / HITS) { "open" } else { STATUSES[status] };
        format!(r#""value":{{"status":"{status}","created":{key}}}"#)
    };
    batches::store_values(cluster.clients[0], "orders", keys, order)?;
    become_quiet(cluster)
}

/// Returns the seconds until the index is ready, and notes the peak of the memory.
fn build(cluster: &Cluster, peak_mib: &Cell<f64>) -> Result<f64> {
    request(cluster.clients[0], "PUT", "/v1/buckets/orders", INDEXES).ok_or("the index is refused")?;
    let is_built = || {
        peak_mib.set(cluster.resident_mib(0).unwrap_or(f64::INFINITY).max(peak_mib.get()));
        get(cluster.clients[0], &format!("{QUERY}&timeout=100ms")).is_some_and(|page| page.contains("items"))
    };
    Ok(wait(is_built, "the index is not built")?.as_secs_f64())
}

fn query_ms(cluster: &Cluster) -> Result<f64> {
    let began = Instant::now();
    let page = json(cluster.clients[0], QUERY)?;
    let has_all = page["items"].as_array().is_some_and(|items| items.len() as u64 == HITS);
    if has_all { Ok(began.elapsed().as_secs_f64() * 1e3) } else { Err(format!("not ten hits: {page}").into()) }
}

/// Asks both nodes in turn.
fn medians(clusters: &[Cluster; 2]) -> Result<[f64; 2]> {
    let mut times = [Vec::new(), Vec::new()];
    for turn in 0..2 * QUERIES {
        times[turn % 2].push(query_ms(&clusters[turn % 2])?);
    }
    Ok(times.map(median))
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}

/// Three nodes, and values of 1 KiB. `rondo load` sends the records in batches, and each changes the status of its key.
fn puts(sizes: &Sizes) -> Result<String> {
    let (cluster, keys) = (Cluster::start(sizes, 3)?, sizes.objects / 10);
    request(cluster.clients[0], "PUT", "/v1/buckets/indexed", INDEXES).ok_or("the index is refused")?;
    let file = cluster.directory.path().join("orders.jsonl");
    let mut order = Value::from_iter((0..30).map(|field| (format!("field-{field:02}"), "x".repeat(18))));
    let mut runs = [[Vec::new(), Vec::new()], [Vec::new(), Vec::new()]];
    for round in 0..=sizes.rounds {
        let line = |key: u64| {
            (order["status"], order["created"]) = (STATUSES[round % STATUSES.len()].into(), key.into());
            json!({ "key": format!("{key:016}"), "value": order }).to_string() + "\n"
        };
        std::fs::write(&file, String::from_iter((0..keys).map(line)))?;
        for (bucket, [rates, costs]) in ["plain", "indexed"].into_iter().zip(&mut runs) {
            let (began, cpu, connections) = (Instant::now(), cluster.cpu_seconds()?, sizes.connections.to_string());
            cluster.rondo(&["load", &file.to_string_lossy(), "--bucket", bucket, "--concurrency", &connections])?;
            // The first round creates the keys.
            rates.extend((round > 0).then(|| keys as f64 / began.elapsed().as_secs_f64()));
            become_quiet(&cluster)?;
            costs.extend((round > 0).then_some((cluster.cpu_seconds()? - cpu) * 1e6 / keys as f64));
        }
    }
    let [plain, indexed] = runs.map(|run| run.map(median));
    let row =
        |name, [rate, cpu_us]: [f64; 2]| format!("\n| {name} | {rate:.0} | {:.2} | {cpu_us:.0} |", rate / plain[0]);
    let head = "| load | records/s | of those without | CPU µs/record, all nodes |\n|---|---|---|---|";
    Ok([head, &row("without an index", plain), &row("with one index", indexed)].concat())
}
