//! The demo's shopping cart: two replicas that cannot reach each other change one JSON document, and both changes
//! survive.
//!
//! This is a step of `rondo dev --demo`. `curl.show(node, request, status)` sends a request to the node with this
//! index, prints the exchange, and fails on any other status. `curl.check` does the same without printing.
//!
//! The demo with regions uses the same cart, and shares the requests at the end of this file.

use std::time::Duration;

use http::Method;
use rondo_api::Cluster;
use rondo_client::Request;
use rustix::process::Signal;
use tokio::time::{Instant, sleep};

use super::{Demo, announce, expect_body};
use crate::terminal::failure::Failure;

/// How long a node may take to detect that all others are down.
const ISOLATION_TIMEOUT: Duration = Duration::from_secs(60);

/// How long a node may take to learn of the new bucket.
const BUCKET_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

const CARTS_BUCKET: &str = "carts";
const CARTS_PATH: &str = "/v1/buckets/carts";
pub(super) const CART_KEY: &str = "c1";

// The cart at first, its two concurrent changes as JSON merge patches, and the cart with both changes.
const INITIAL_CART: &str = r#"{"items":{"tea":1,"jam":1}}"#;
pub(super) const REMOVE_TEA: &str = r#"{"items":{"tea":null}}"#;
pub(super) const ADD_EGGS: &str = r#"{"items":{"egg":6}}"#;
pub(super) const MERGED_CART: &[u8] = br#"{"items":{"egg":6,"jam":1}}"#;

impl Demo<'_> {
    pub(super) async fn merge_cart_changes(&mut self) -> Result<(), Failure> {
        announce("With conflict=merge, concurrent changes to a JSON document are merged")?;
        self.create_carts_bucket().await?;
        self.curl.show(0, &put_cart().header("Rondo-W", "all"), 204).await?;

        // The first two replicas each make one change.
        let replicas = self.replicas_of_cart().await?;
        for (node, patch) in replicas.into_iter().zip([REMOVE_TEA, ADD_EGGS]) {
            let name = &self.cluster.nodes[node].name;
            announce(&format!("Change the cart on {name} while all other nodes are frozen (SIGSTOP)"))?;

            self.isolate(node).await?;
            self.curl.show(node, &patch_cart(patch).header("Rondo-W", "1"), 204).await?;
            self.curl.show(node, &get_cart().header("Rondo-R", "1"), 200).await?;
        }

        announce("Resume all nodes. The cart has both changes")?;
        self.signal_all(Signal::CONT);
        self.wait_until_healthy().await?;

        let merged = self.curl.show(0, &get_cart().header("Rondo-R", "all"), 200).await?;
        expect_body(&merged, MERGED_CART, CART_KEY)
    }

    /// Creates the bucket, and waits until every node has its properties.
    ///
    /// The request itself does not wait for a slow node. That node would refuse the cart, whose write needs all replicas.
    pub(super) async fn create_carts_bucket(&mut self) -> Result<(), Failure> {
        let request = with_json(Request::new(Method::PUT, CARTS_PATH), r#"{"conflict":"merge"}"#);
        self.curl.show(0, &request, 200).await?;

        for node in 0..self.cluster.nodes.len() {
            self.wait_for_carts_bucket(node).await?;
        }
        Ok(())
    }

    async fn wait_for_carts_bucket(&mut self, node: usize) -> Result<(), Failure> {
        let deadline = Instant::now() + BUCKET_TIMEOUT;
        while Instant::now() < deadline {
            let response = self.curl.check(node, &Request::get(CARTS_PATH), 200).await?.response;
            let properties: serde_json::Value = response.json()?;
            if properties["conflict"] == "merge" {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }

        let name = &self.cluster.nodes[node].name;
        Err(Failure::Failed(format!("{name} did not learn of the bucket {CARTS_BUCKET}")))
    }

    /// Freezes all other nodes, and waits until this one considers them down.
    ///
    /// Until then, it would still send them its write. They would find it in their sockets when they resume, so the two
    /// changes would not be concurrent.
    async fn isolate(&mut self, node: usize) -> Result<(), Failure> {
        self.signal_all(Signal::STOP);
        self.cluster.nodes[node].signal(Signal::CONT);

        let deadline = Instant::now() + ISOLATION_TIMEOUT;
        while Instant::now() < deadline {
            let response = self.curl.send(node, &Request::get("/v1/cluster")).await?.response;
            let cluster: Cluster = response.json()?;

            let live_members = cluster.members.iter().filter(|member| member.state != "down").count();
            if live_members == 1 {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }

        let name = &self.cluster.nodes[node].name;
        Err(Failure::Failed(format!("{name} did not detect that the other nodes are down")))
    }

    fn signal_all(&self, signal: Signal) {
        for node in &self.cluster.nodes {
            node.signal(signal);
        }
    }

    /// Returns the indexes of the nodes that are replicas of the cart.
    async fn replicas_of_cart(&mut self) -> Result<Vec<usize>, Failure> {
        let mut replicas = Vec::new();
        for node in 0..self.cluster.nodes.len() {
            if self.is_replica(node, CARTS_BUCKET, CART_KEY).await? {
                replicas.push(node);
            }
        }
        Ok(replicas)
    }
}

pub(super) fn put_cart() -> Request {
    with_json(Request::object(Method::PUT, CARTS_BUCKET, CART_KEY), INITIAL_CART)
}

pub(super) fn patch_cart(patch: &'static str) -> Request {
    with_json(Request::object(Method::PATCH, CARTS_BUCKET, CART_KEY), patch)
}

pub(super) fn get_cart() -> Request {
    Request::object(Method::GET, CARTS_BUCKET, CART_KEY)
}

fn with_json(request: Request, body: &'static str) -> Request {
    request.header("Content-Type", "application/json").body(body)
}
