//! `rondo dev --demo`: shows how the cluster survives a failure, with real requests whose results are all checked.
//!
//! There are two demos. Without regions, a node is killed and restarted (`steps.rs`, `repair.rs`), and then isolated
//! nodes change one document (`cart.rs`). With regions, the link between them is cut and restored (`regions.rs`).
//!
//! This file has the state and the helpers that the steps share.

mod cart;
mod regions;
mod repair;
mod steps;

use std::io::Cursor;
use std::time::Duration;

use http::Method;
use rondo_api::Cluster;
use rondo_client::{Answer, Request};
use tokio::time::{Instant, sleep};

use super::cluster::LocalCluster;
use super::transcript::Curl;
use crate::bulk::load::lines::Lines;
use crate::bulk::load::record::Record;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// 500 records of the Debian package index, in the format of `rondo load`.
const PACKAGES: &[u8] = include_bytes!("../../../fixtures/packages.jsonl");

/// The largest value that a record may have.
const VALUE_BYTES_MAX: u64 = 64 << 10;

/// The bucket for those records.
const PACKAGES_BUCKET: &str = "packages";

/// The bucket for the values that the demo makes up.
const DEMO_BUCKET: &str = "demo";

/// One node is killed, and two must remain for a quorum.
const NODES_MIN: usize = 3;

/// How long the nodes may take to agree that the cluster is healthy. It takes a few heartbeats or a move of partitions,
/// and longer on a busy machine.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state of the demo. Its steps refer to a node by its index in `cluster.nodes`.
struct Demo<'a> {
    cluster: &'a mut LocalCluster,

    /// Sends requests to a chosen node. Its `show` and `check` take the expected HTTP status, and `show` also prints.
    curl: Curl,

    /// The package records, against which reads are compared.
    records: Vec<Record>,

    /// What was written to the demo bucket while a node was down.
    missed: Vec<MissedWrite>,
}

#[derive(Clone)]
struct MissedWrite {
    key: String,
    value: String,
}

/// Runs the demo. An error says which step failed.
pub(super) async fn run(cluster: &mut LocalCluster) -> Result<(), Failure> {
    let has_regions = cluster.regions.is_some();
    if !has_regions && cluster.nodes.len() < NODES_MIN {
        return Err(Failure::Usage(format!("the demo needs at least {NODES_MIN} nodes")));
    }

    let curl = Curl::new(cluster)?;
    let mut records = Vec::new();
    for record in packages()? {
        records.push(record.map_err(|e| Failure::Failed(e.to_string()))?);
    }

    let mut demo = Demo { cluster, curl, records, missed: Vec::new() };
    let result = if has_regions { demo.run_with_regions().await } else { demo.run_without_regions().await };

    match result {
        Ok(()) => print("\nAll steps succeeded."),
        Err(Failure::Failed(why)) => Err(Failure::Failed(format!("the demo failed: {why}"))),
        other => other,
    }
}

/// Returns a reader of the package records.
fn packages() -> Result<Lines, Failure> {
    let input = Box::new(Cursor::new(PACKAGES));
    let lines = Lines::from_native_json("packages.jsonl", input, Some(PACKAGES_BUCKET), VALUE_BYTES_MAX);
    lines.map_err(|e| Failure::Failed(format!("packages.jsonl: {e}")))
}

impl Demo<'_> {
    /// Whether the node is one of the key's replicas. The key does not have to exist.
    async fn is_replica(&mut self, node: usize, bucket: &str, key: &str) -> Result<bool, Failure> {
        let response = self.curl.check(node, &local_get(bucket, key), 200).await?.response;
        let local_copy: serde_json::Value = response.json()?;
        Ok(local_copy["owner"] == true)
    }

    /// Waits until every node reports a healthy cluster, with all members up and no partitions moving.
    async fn wait_until_healthy(&mut self) -> Result<(), Failure> {
        let deadline = Instant::now() + HEALTHY_TIMEOUT;
        for node in 0..self.cluster.nodes.len() {
            self.wait_for_healthy_report(node, deadline).await?;
        }
        Ok(())
    }

    async fn wait_for_healthy_report(&mut self, node: usize, deadline: Instant) -> Result<(), Failure> {
        loop {
            let response = self.curl.send(node, &Request::get("/v1/cluster")).await?.response;
            let report = response.json::<Cluster>();
            if report.as_ref().is_ok_and(is_healthy) {
                return Ok(());
            }

            if Instant::now() > deadline {
                let name = &self.cluster.nodes[node].name;
                let seen = match report {
                    Ok(cluster) => cluster.health,
                    Err(_) => response.status.to_string(),
                };
                return Err(Failure::Failed(format!("{name} sees the cluster as {seen}, not healthy")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_healthy(cluster: &Cluster) -> bool {
    cluster.health == "healthy" && !cluster.moving && cluster.members.iter().all(|member| member.state == "up")
}

/// Prints the heading of a step.
fn announce(title: &str) -> Result<(), Failure> {
    print(&format!("\n== {title}"))
}

/// Creates a GET with R = 2.
fn quorum_get(bucket: &str, key: &str) -> Request {
    Request::object(Method::GET, bucket, key).header("Rondo-R", "2")
}

/// Creates a request for a node's own copy of a key. It causes no read repair.
fn local_get(bucket: &str, key: &str) -> Request {
    Request::get(format!("/v1/local/{bucket}/{key}"))
}

/// Fails unless the response's body equals `value`. `key` is only for the error message.
fn expect_body(response: &Answer, value: &[u8], key: &str) -> Result<(), Failure> {
    if response.body != value {
        return Err(Failure::Failed(format!("{key}: the node returned another value")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_are_good_ones() {
        assert_eq!(packages().unwrap().check().unwrap().records, 500);
    }
}
