//! What crosses the link when data is copied. The bytes include gossip and comparisons in the same time.

use std::time::Instant;

use super::Row;
use super::lab::{LOCAL, Lab, ROUND_TRIP, in_parallel, share, timed, until};
use crate::process::{get, metric};
use crate::{Result, Sizes, batches};

const LARGE_BYTES: usize = 100_000;

pub(super) fn outage(sizes: &Sizes) -> Result<Vec<Row>> {
    let (mut lab, keys, bytes) = (Lab::two_regions(sizes, 256)?, 5_000, 1_000);
    lab.set_bucket("data", LOCAL)?;
    lab.relay.cut("us");
    lab.until_seen(0, "down", 3)?;
    lab.stop(1);
    let restart = lab.time_start(1)?;
    batches::store(lab.client(0), "data", keys, bytes)?;
    let hints = || metric(lab.client(0), "rondo_hints");
    let (kept, before) = (hints()?, lab.relay.bytes());
    lab.relay.heal();
    lab.until_seen(0, "down", 0)?;
    let seconds = until("the hints", || hints().is_ok_and(|left| left == 0.0))?;
    until("the data", || (3..6).all(|node| keys_on(&lab, node) == keys as usize))?;
    let cost = (lab.relay.bytes() - before) as f64 / (keys * bytes) as f64;
    Ok(vec![
        ("restart during a cut", format!("ready in {restart:.1} s"), "15 s"),
        ("hints/s per owner", format!("{:.0}", kept / 3.0 / seconds), "≥ 400"),
        ("link bytes per byte: repair", format!("{cost:.1}"), "≤ 5"),
    ])
}

pub(super) fn replace(sizes: &Sizes) -> Result<Vec<Row>> {
    let (mut lab, keys) = (Lab::two_regions(sizes, 64)?, 400);
    store(&lab, "data", keys, LARGE_BYTES)?;
    lab.stop(2);
    std::fs::remove_dir_all(lab.data(2))?;
    lab.until_seen(0, "down", 1)?;
    let before = lab.relay.bytes();
    lab.time_start(2)?;
    until_stored_on(&lab, 2, keys)?;
    let cost = (lab.relay.bytes() - before) as f64 / (keys * LARGE_BYTES) as f64;
    Ok(vec![("link bytes per byte: replacing a node, 40 MB", format!("{cost:.2}"), "≤ 0.25")])
}

pub(super) fn add(sizes: &Sizes) -> Result<Vec<Row>> {
    let (mut lab, keys, home_keys) = (Lab::new(sizes, ROUND_TRIP, 3)?, 300, 60);
    lab.add(&["eu"; 3])?;
    lab.set_bucket("data", LOCAL)?;
    store(&lab, "data", keys, LARGE_BYTES)?;
    store(&lab, "stays", home_keys, 100)?;
    let (before, began) = (lab.relay.bytes(), Instant::now());
    lab.add(&["us"; 3])?;
    lab.rondo("regions eu=3 us=3 --wait")?;
    lab.set_bucket("data", r#"{"n":6}"#)?;
    until_stored_on(&lab, 5, keys)?;
    let cost = (lab.relay.bytes() - before) as f64 / (keys * LARGE_BYTES) as f64;
    let added = format!("{cost:.1}, in {} s", began.elapsed().as_secs());
    lab.relay.cut("us");
    let failed = in_parallel(6, home_keys, |key| lab.ask(key % 3, &format!("GET /v1/kv/stays/{key}"), "", "") != 200);
    Ok(vec![
        ("link bytes per byte: adding a region, 30 MB", added, "≤ 3.5, in 120 s"),
        ("home keys unavailable in a cut, N=3", share(failed), "0"),
    ])
}

pub(super) fn backup(sizes: &Sizes) -> Result<Vec<Row>> {
    let partitions = 128;
    let lab = Lab::two_regions(sizes, partitions)?;
    store(&lab, "data", 300, 100)?;
    let (result, trips) = timed(|| lab.rondo("backup ./backup"));
    result.map(|()| vec![("backup, per partition", format!("{:.2} L", trips / f64::from(partitions)), "≤ 2 L")])
}

/// Stores values on all of their replicas.
fn store(lab: &Lab, bucket: &str, keys: usize, bytes: usize) -> Result<()> {
    let value = "x".repeat(bytes);
    let put = |key| until("a write", || lab.ask(0, &format!("PUT /v1/kv/{bucket}/{key}?w=all"), "", &value) == 204);
    in_parallel(16, keys, put).into_iter().try_for_each(|stored| stored.map(drop))
}

/// Waits until the disk of a node has the keys of [`store`], and nothing moves any more.
fn until_stored_on(lab: &Lab, node: usize, keys: usize) -> Result<()> {
    let has =
        |key| get(lab.client(node), &format!("/v1/local/data/{key}")).is_some_and(|it| it.contains(r#""found":true"#));
    (0..keys).try_for_each(|key| until("the copies", || has(key)).map(drop))?;
    lab.settled().map(drop)
}

fn keys_on(lab: &Lab, node: usize) -> usize {
    get(lab.client(node), "/v1/kv/data?r=1&limit=10000").map_or(0, |page| page.matches(r#""key""#).count())
}
