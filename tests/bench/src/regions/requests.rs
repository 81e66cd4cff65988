//! What clients see of the distance.

use super::Row;
use super::lab::{LOCAL, Lab, ROUND_TRIP, in_parallel, share, timed};
use crate::{Result, Sizes, bench};

const IF_NEW: &str = "\r\nIf-None-Match: *";

pub(super) fn registers(sizes: &Sizes) -> Result<Vec<Row>> {
    let mut lab = Lab::new(sizes, ROUND_TRIP, 3)?;
    lab.add(&["asia", "asia", "eu", "eu", "us", "us"])?;
    lab.set_bucket("locks", r#"{"mode":"linearizable"}"#)?;
    // The leaders are in the first region, so the client is in the second.
    let write = |key| timed(|| lab.ask(2, &format!("PUT /v1/kv/locks/{key}"), "", "1"));
    let keys = in_parallel(3, 18, |key| [key; 3].map(write));
    let failed = share(keys.iter().flatten().map(|(status, _)| *status != 204));
    // The first write of a key includes the election.
    let trips = keys.iter().map(|[_, (_, second), (_, third)]| second.min(*third)).fold(0.0, f64::max);
    let races = in_parallel(10, 150, |key| {
        let statuses = in_parallel(3, 3, |region| lab.ask(2 * region, &format!("PUT /v1/kv/users/{key}"), IF_NEW, "1"));
        statuses.iter().filter(|status| **status == 204).count() != 1
    });
    Ok(vec![
        ("failed uncontended register writes, 3×2", format!("{failed}, in {trips:.2} L"), "0, in ≤ 2.3 L"),
        ("keys created twice or never, 3×2", share(races), "0"),
    ])
}

pub(super) fn local(sizes: &Sizes) -> Result<Vec<Row>> {
    let lab = Lab::two_regions(sizes, 1_024)?;
    lab.set_bucket("data", LOCAL)?;
    let write_and_read = |node, key: usize, headers| {
        let put = lab.ask(node, &format!("PUT /v1/kv/data/{key}"), headers, &node.to_string());
        (put, lab.ask(node, &format!("GET /v1/kv/data/{key}"), "", "")) != (204, 200)
    };
    let unseen = in_parallel(6, 120, |key| write_and_read(key % 6, 3 + key, IF_NEW));
    let conflicts = in_parallel(6, 600, |job| write_and_read(job % 3, job / 6 % 3, ""));
    Ok(vec![
        ("own conditional write unseen", share(unseen), "0"),
        ("409 after racing local overwrites", share(conflicts), "0"),
    ])
}

pub(super) fn quorum(sizes: &Sizes) -> Result<Vec<Row>> {
    let lab = Lab::two_regions(sizes, 1_024)?;
    let (value, keys, before) = ("x".repeat(50_000), 160, lab.relay.bytes());
    let puts = in_parallel(32, keys, |key| lab.ask(0, &format!("PUT /v1/kv/data/{key}?w=all"), "", &value));
    let cost = (lab.relay.bytes() - before) as f64 / (keys * value.len()) as f64;
    let gets = in_parallel(8, keys, |key| timed(|| lab.ask(0, &format!("GET /v1/kv/data/{key}"), "", "")));
    if puts.iter().any(|status| *status != 204) || gets.iter().any(|(status, _)| *status != 200) {
        return Err("a request has failed".into());
    }
    let line = format!("--mix put --value-size 100 --keys 1000000 --duration {}", sizes.duration);
    let report = bench::report(1_000, &lab.client(0).to_string(), &line)?;
    let rate = report["requests_per_second"].as_f64().ok_or("no rate")?;
    Ok(vec![
        ("quorum GET, eight clients", format!("{:.2} L", median(gets.iter().map(|(_, trips)| *trips))), "≤ 1.3 L"),
        ("quorum writes/s per worker, 1,000 clients", format!("{rate:.0}; {} failed", report["unexpected"]), "≥ 4,000"),
        ("link bytes per byte: write", format!("{cost:.1}"), "–"),
    ])
}

pub(super) fn tls(sizes: &Sizes) -> Result<Vec<Row>> {
    let mut lab = Lab::new(sizes, 2 * ROUND_TRIP, 3)?;
    lab.rondo("cert node,127.0.0.1")?;
    for (name, file) in
        [("RONDO_TLS_CA_FILE", "ca"), ("RONDO_PEER_CERT_FILE", "node"), ("RONDO_PEER_KEY_FILE", "node-key")]
    {
        lab.settings.push((name, lab.path(&format!("certs/{file}.pem")).display().to_string()));
    }
    lab.add(&["asia", "eu", "us"])?;
    lab.stop(2);
    lab.until_seen(0, "down", 1)?;
    Ok(vec![("reconnecting with TLS at 300 ms, 3×1", format!("ready in {:.1} s", lab.time_start(2)?), "10 s")])
}

fn median(all: impl Iterator<Item = f64>) -> f64 {
    let mut all = Vec::from_iter(all);
    all.sort_by(f64::total_cmp);
    all[all.len() / 2]
}
