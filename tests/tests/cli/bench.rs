//! `rondo bench` against real nodes. Its counts match those of the nodes, and it reports what it could not do.

#![allow(clippy::unwrap_used, reason = "a test")]

use rondo_tests::{Cluster, Output, rondo};
use serde_json::Value;

fn bench(endpoints: &str, line: &str) -> Output {
    let common = ["bench", "--output", "json", "--warmup", "0s", "--connections", "8", "--endpoint", endpoints];
    rondo(common.into_iter().chain(line.split_whitespace())).run()
}

fn report(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

/// Returns how many requests the nodes answered with this status. A status that never occurred is not in the metrics.
fn answered(cluster: &Cluster, operation: &str, status: u16) -> f64 {
    answered_by_each(cluster, operation, status).iter().sum()
}

fn answered_by_each(cluster: &Cluster, operation: &str, status: u16) -> Vec<f64> {
    let name = format!("rondo_http_requests_total{{operation=\"{operation}\",status=\"{status}\"}} ");
    let pages = cluster.nodes().iter().map(|node| node.get("/metrics").expect(200).text());
    pages.map(|page| page.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok()).unwrap_or(0.0)).collect()
}

#[test]
fn a_run_counts_what_the_nodes_count() {
    let cluster = Cluster::start(3);
    let line =
        "--requests 300 --keys 50 --key-size 8 --value-size uniform:10-2000 --preload --mix get=2,put=1 --w 3 --r 1";
    let report = report(&bench(&cluster.endpoints(), line).expect(0));
    let status = |operation: &str, status: &str| report["statuses"][operation][status].as_u64().unwrap_or_default();
    assert_eq!(report["requests"], 300, "{report}");
    assert_eq!(status("put", "204") + status("get", "200") + status("get", "409"), 300, "{report}");
    // `--preload` adds 50 writes.
    assert_eq!(answered(&cluster, "put", 204), 50.0 + status("put", "204") as f64);
    assert_eq!(answered(&cluster, "get", 200), status("get", "200") as f64);
    assert_eq!(answered(&cluster, "get", 404), 0.0, "the preload wrote every key");

    let latency = |operation: &str, of: &str| report["latency_us"][operation][of].as_f64().unwrap();
    assert_eq!(latency("put", "count") + latency("get", "count"), 300.0);
    assert!(0.0 < latency("all", "p50") && latency("all", "p50") <= latency("all", "p99"));
    assert!(latency("all", "p99") <= latency("all", "max") && report["requests_per_second"].as_f64().unwrap() > 0.0);

    let nodes = report["cpu"]["nodes"].as_array().unwrap();
    assert!(nodes.len() == 3 && nodes.iter().all(|node| node["seconds"].as_f64().unwrap() > 0.0), "{report}");
    let sum: f64 = nodes.iter().map(|node| node["us_per_request"].as_f64().unwrap()).sum();
    assert!((report["cpu"]["nodes_us_per_request"].as_f64().unwrap() - sum).abs() < 0.1);
    assert!(report["cpu"]["generator_us_per_request"].as_f64().unwrap() > 0.0);

    // Key 0 has one first replica. A second run with the same seed is no retry of the first.
    for _ in 0..2 {
        let before = answered_by_each(&cluster, "put", 204);
        bench(&cluster.endpoints(), "--requests 30 --mix put --keys 1 --route --idempotency-keys").expect(0);
        let grown =
            answered_by_each(&cluster, "put", 204).into_iter().zip(before).map(|(after, before)| after - before);
        assert_eq!(grown.filter(|puts| *puts > 0.0).collect::<Vec<_>>(), [30.0]);
    }

    // The command finds the other nodes through the first, and measures their processor time too.
    let one = bench(&cluster[0].url(""), "--duration 100ms --mix put --keys 5").expect(0);
    let found: Value = serde_json::from_slice(&one.stdout).unwrap();
    assert_eq!(found["cpu"]["nodes"].as_array().unwrap().len(), 3, "{found}");
    assert_eq!(found["seconds"], 0.1);
}

#[test]
fn a_run_without_the_right_answers_fails() {
    let cluster = Cluster::start(1);
    let one = cluster.endpoints();
    // N is 3, but there is only one node. So only W=1 is possible.
    let refused = bench(&one, "--requests 20 --mix put --w 2").expect(1);
    assert_eq!(report(&refused)["unexpected"], 20);
    assert_eq!(report(&refused)["statuses"]["put"]["503"], 20);
    refused.says(&["20 requests had no response or an unexpected one; the first: put returned 503"]);
    bench(&one, "--requests 20 --w 2 --preload").expect(1).says(&["--preload stored 0 of 10000 keys", "503"]);

    // A key that was never written counts as a failure only with `--preload`.
    let missing = report(&bench(&one, "--requests 20 --mix get --r 1").expect(0));
    assert_eq!((&missing["statuses"]["get"]["404"], &missing["unexpected"]), (&20.into(), &0.into()));
    let text = rondo(["bench", "--endpoint", &one, "--requests", "20", "--mix", "get", "--r", "1", "--warmup", "0s"]);
    let text = text.run().expect(0).text();
    assert!(text.contains("get: 20 × 404") && text.contains("rondo bench"), "{text}");
}

#[test]
fn an_open_loop_begins_what_is_due_and_says_what_it_could_not() {
    let cluster = Cluster::start(1);
    let one = cluster.endpoints();
    let kept = report(&bench(&one, "--rate 200 --duration 500ms --mix put --w 1 --keys 5 --timeout 60s").expect(0));
    assert_eq!(kept["statuses"]["put"]["204"], 100, "{kept}");
    assert_eq!((&kept["start_lag_us"]["count"], &kept["not_begun"]), (&100.into(), &0.into()));
    assert_eq!(kept["setup"]["rate_per_second"], 200);
    // At this rate, the requests of 200 ms would take these connections many seconds.
    let beyond = bench(&one, "--rate 1000000 --duration 200ms --mix get --r 1 --timeout 1s").expect(1);
    let beyond = report(&beyond);
    let begun = beyond["latency_us"]["all"]["count"].as_u64().unwrap();
    assert_eq!(begun + beyond["not_begun"].as_u64().unwrap(), 200_000, "{beyond}");
}

#[test]
fn a_run_that_makes_no_sense_is_not_begun() {
    for line in [
        "--mix del",
        "--keys 0",
        "--rate 0",
        "--requests 5 --duration 1s",
        "--value-size 1GiB",
        "--keys 1000 --key-size 2",
    ] {
        bench("http://127.0.0.1:1", line).expect(2);
    }
    bench("http://127.0.0.1:1", "").expect(3).says(&["127.0.0.1:1: cannot connect"]);
}
