//! The demo's cart: two nodes change one document, and neither can reach the other.

use std::time::Duration;

use http::Method;
use rondo_api::Cluster;
use rondo_client::Request;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::steps::{Demo, same, step};
use crate::terminal::failure::Failure;

/// Time limit for a node to find all others down.
const ALONE_WITHIN: Duration = Duration::from_secs(60);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CARTS: &str = "carts";

impl Demo<'_> {
    pub(super) async fn cart(&mut self) -> Result<(), Failure> {
        step("With conflict=merge, concurrent changes to a JSON document are merged")?;
        let bucket = Request::new(Method::PUT, "/v1/buckets/carts");
        self.curl.show(0, &json(bucket, r#"{"conflict":"merge"}"#), 200).await?;
        self.curl
            .show(0, &json(cart(Method::PUT), r#"{"items":{"tea":1,"jam":1}}"#).header("Rondo-W", "all"), 204)
            .await?;

        let replicas = self.replicas_of_cart().await?;
        for (&node, patch) in replicas.iter().zip([r#"{"items":{"tea":null}}"#, r#"{"items":{"egg":6}}"#]) {
            step(&format!(
                "Change the cart on {} while all other nodes are frozen (SIGSTOP)",
                self.cluster.nodes[node].name
            ))?;
            self.isolate(node).await?;
            self.curl.show(node, &json(cart(Method::PATCH), patch).header("Rondo-W", "1"), 204).await?;
            self.curl.show(node, &cart(Method::GET).header("Rondo-R", "1"), 200).await?;
        }

        step("Resume all nodes. The cart has both changes")?;
        self.cluster.nodes.iter().for_each(|node| node.signal(Signal::CONT));
        self.settled("healthy").await?;
        let merged = self.curl.show(0, &cart(Method::GET).header("Rondo-R", "all"), 200).await?;
        same(&merged, br#"{"items":{"egg":6,"jam":1}}"#, "c1")
    }

    /// Freezes all other nodes, and waits until this one sends them no writes. They would find those when they go on.
    async fn isolate(&mut self, node: usize) -> Result<(), Failure> {
        self.cluster.nodes.iter().for_each(|any| any.signal(Signal::STOP));
        self.cluster.nodes[node].signal(Signal::CONT);
        let deadline = Instant::now() + ALONE_WITHIN;
        while Instant::now() < deadline {
            let cluster: Cluster = self.curl.quietly(node, &Request::get("/v1/cluster")).await?.answer.json()?;
            if cluster.members.iter().filter(|member| member.state != "down").count() == 1 {
                return Ok(());
            }
            sleep(CHECK_INTERVAL).await;
        }
        Err(Failure::Failed(format!("{} did not detect that the other nodes are down", self.cluster.nodes[node].name)))
    }

    async fn replicas_of_cart(&mut self) -> Result<Vec<usize>, Failure> {
        let mut replicas = Vec::new();
        for node in 0..self.cluster.nodes.len() {
            let copy = self.curl.check(node, &Request::get("/v1/local/carts/c1"), 200).await?.answer;
            replicas.extend((copy.json::<serde_json::Value>()?["owner"] == true).then_some(node));
        }
        Ok(replicas)
    }
}

pub(super) fn cart(method: Method) -> Request {
    Request::object(method, CARTS, "c1")
}

pub(super) fn json(request: Request, body: &'static str) -> Request {
    request.header("Content-Type", "application/json").body(body)
}
