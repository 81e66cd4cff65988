//! The demo with regions: their link is cut, both sides change one cart, and the link comes back.

use std::time::Duration;

use http::Method;
use rondo_client::Request;
use tokio::time::{Instant, sleep};

use super::cart::{cart, json};
use super::steps::{Demo, same, step};
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// Time limit for a change to reach the other region.
const ARRIVES_WITHIN: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The change of each side, and the cart that it then has.
const CHANGES: [(&str, &str); 2] = [
    (r#"{"items":{"tea":null}}"#, r#"{"items":{"jam":1}}"#),
    (r#"{"items":{"egg":6}}"#, r#"{"items":{"egg":6,"jam":1,"tea":1}}"#),
];
const MERGED: &[u8] = br#"{"items":{"egg":6,"jam":1}}"#;

impl Demo<'_> {
    pub(super) async fn regions(&mut self) -> Result<(), Failure> {
        let (nodes, port) = (&self.cluster.nodes, self.cluster.base_port);
        let far = nodes.iter().position(|node| node.region != nodes[0].region);
        let sides = [0, far.ok_or_else(|| Failure::Usage("the demo needs nodes in two regions".into()))?];
        let names = sides.map(|node| nodes[node].region.clone().unwrap_or_default());
        self.fill_cart().await?;

        step(&format!("Cut the link to {}", names[1]))?;
        print(&format!("  $ rondo dev cut {} --base-port {port}", names[1]))?;
        self.cluster.cut(&names[1..])?;
        for ((node, name), (patch, changed)) in sides.into_iter().zip(&names).zip(CHANGES) {
            step(&format!("{name} changes the cart without waiting for the other region"))?;
            self.curl.show(node, &json(cart(Method::PATCH), patch), 204).await?;
            same(&self.curl.show(node, &cart(Method::GET), 200).await?, changed.as_bytes(), "c1")?;
        }

        step("Restore the link. Both regions converge on one cart with both changes")?;
        print(&format!("  $ rondo dev heal --base-port {port}"))?;
        self.cluster.heal();
        for node in sides {
            self.show_merged_cart(node).await?;
        }
        self.settled("healthy").await
    }

    async fn fill_cart(&mut self) -> Result<(), Failure> {
        step("Replicate all buckets to every region and keep requests local, as `rondo spread` does")?;
        self.settled("healthy").await?;
        self.curl.show(0, &Request::new(Method::POST, "/v1/admin/spread"), 202).await?;
        self.settled("healthy").await?;
        step("Create a bucket of documents")?;
        let properties = r#"{"conflict":"merge"}"#;
        self.curl.show(0, &json(Request::new(Method::PUT, "/v1/buckets/carts"), properties), 200).await?;
        step("A write can still wait for every region")?;
        let put = json(cart(Method::PUT), r#"{"items":{"tea":1,"jam":1}}"#).header("Rondo-W", "each-quorum");
        self.curl.show(0, &put, 204).await.map(drop)
    }

    async fn show_merged_cart(&mut self, node: usize) -> Result<(), Failure> {
        let (get, deadline) = (cart(Method::GET), Instant::now() + ARRIVES_WITHIN);
        while self.curl.quietly(node, &get).await?.answer.body != MERGED && Instant::now() < deadline {
            sleep(CHECK_INTERVAL).await;
        }
        same(&self.curl.show(node, &get, 200).await?, MERGED, "c1")
    }
}
