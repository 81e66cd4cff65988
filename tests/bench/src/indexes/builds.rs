//! The memory of a node while it builds an index, for buckets of several sizes. The node runs in a control group, as in
//! [`large`](crate::large).

use std::thread::sleep;
use std::time::{Duration, Instant};

use super::{INDEXES, QUERY};
use crate::large::Site;
use crate::process::{get, metric, program, request};
use crate::{Result, Sizes, batches};

/// The buckets have these parts of `BENCH_KEYS_MANY`.
const DIVISORS: [u64; 3] = [100, 10, 1];
const BUILT_WITHIN: Duration = Duration::from_secs(3_600);
/// Spreads the entries over the whole index, so that the engine has to merge its tables.
const SCATTER: u64 = 2_654_435_761;

pub(super) fn run(sizes: &Sizes) -> Result<String> {
    let mut table =
        "| keys | build, s | resident MiB before | most during the build | more |\n|---|---|---|---|---|".to_owned();
    for divisor in DIVISORS {
        table += &row(sizes, sizes.keys_many / divisor)?;
        eprintln!("{table}");
    }
    Ok(table)
}

fn row(sizes: &Sizes, keys: u64) -> Result<String> {
    let site = Site::new(sizes, 0, sizes.other_binary.clone().map_or_else(|| program("rondo"), Ok)?)?;
    fill(&site, keys)?;
    // A new process has a peak of its own.
    let mut node = site.start()?;
    site.settled_bytes()?;
    let (before_mib, began) =
        (metric(site.client, "process_resident_memory_bytes")? / f64::from(1 << 20), Instant::now());
    request(site.client, "PUT", "/v1/buckets/orders", INDEXES).ok_or("the index is refused")?;
    while !get(site.client, QUERY).is_some_and(|page| page.contains("items")) {
        if node.has_succeeded()? || began.elapsed() > BUILT_WITHIN {
            return Err(format!("the index of {keys} keys is not built").into());
        }
        sleep(Duration::from_millis(100));
    }
    let seconds = began.elapsed().as_secs_f64();
    // The engine still merges the tables of the build.
    site.settled_bytes()?;
    let most_mib = node.peak_mib().ok_or("the node has ended")?;
    Ok(format!("\n| {keys} | {seconds:.1} | {before_mib:.0} | {most_mib:.0} | {:.0} |", most_mib - before_mib))
}

fn fill(site: &Site<'_>, keys: u64) -> Result<()> {
    let _node = site.start()?;
    request(site.client, "PUT", "/v1/buckets/orders", r#"{"durability":"interval"}"#).ok_or("the bucket is refused")?;
    let order =
        |key: u64| format!(r#""value":{{"status":"open","created":{}}}"#, key.wrapping_mul(SCATTER) % (1 << 32));
    batches::store_values(site.client, "orders", keys, order)?;
    site.settled_bytes().map(drop)
}
