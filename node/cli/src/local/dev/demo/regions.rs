//! The demo with regions: the link between two regions is cut, each changes the same shopping cart, and the changes
//! merge when the link is restored.
//!
//! The cart starts with tea and jam. One region removes the tea, and the other adds eggs.
//!
//! `curl.show(node, request, status)` sends a request to the node with this index, prints the exchange, and fails on
//! any other status.

use std::time::Duration;

use http::Method;
use rondo_client::Request;
use tokio::time::{Instant, sleep};

use super::cart::{ADD_EGGS, CART_KEY, MERGED_CART, REMOVE_TEA, get_cart, patch_cart, put_cart};
use super::{Demo, announce, expect_body};
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// How long a change may take to reach the other region after the link is restored.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

// The cart in each region while that region has seen only its own change.
const CART_WITHOUT_TEA: &str = r#"{"items":{"jam":1}}"#;
const CART_WITH_EGGS: &str = r#"{"items":{"egg":6,"jam":1,"tea":1}}"#;

impl Demo<'_> {
    pub(super) async fn run_with_regions(&mut self) -> Result<(), Failure> {
        let port = self.cluster.base_port;
        let nodes = &self.cluster.nodes;

        // The demo talks to one node on each side of the cut.
        let near_node = 0;
        let Some(far_node) = nodes.iter().position(|node| node.region != nodes[near_node].region) else {
            return Err(Failure::Usage("the demo needs nodes in two regions".into()));
        };

        self.create_cart_in_all_regions().await?;

        let far_region = self.region_of(far_node);
        announce(&format!("Cut the link to {far_region}"))?;
        print(&format!("  $ rondo dev cut {far_region} --base-port {port}"))?;
        self.cluster.cut(&[far_region])?;

        self.change_cart(near_node, REMOVE_TEA, CART_WITHOUT_TEA).await?;
        self.change_cart(far_node, ADD_EGGS, CART_WITH_EGGS).await?;

        announce("Restore the link. Both regions converge on one cart with both changes")?;
        print(&format!("  $ rondo dev heal --base-port {port}"))?;
        self.cluster.heal();

        self.show_merged_cart(near_node).await?;
        self.show_merged_cart(far_node).await?;
        self.wait_until_healthy().await
    }

    fn region_of(&self, node: usize) -> String {
        self.cluster.nodes[node].region.clone().unwrap_or_default()
    }

    async fn create_cart_in_all_regions(&mut self) -> Result<(), Failure> {
        announce("Replicate all buckets to every region and keep requests local, as `rondo spread` does")?;
        self.wait_until_healthy().await?;
        self.curl.show(0, &Request::new(Method::POST, "/v1/admin/spread"), 202).await?;
        self.wait_until_healthy().await?;

        announce("Create a bucket of documents")?;
        self.create_carts_bucket().await?;

        announce("A write can still wait for every region")?;
        self.curl.show(0, &put_cart().header("Rondo-W", "each-quorum"), 204).await?;
        Ok(())
    }

    /// Patches the cart through one node, and checks that the node then returns `expected`.
    async fn change_cart(&mut self, node: usize, patch: &'static str, expected: &str) -> Result<(), Failure> {
        let name = self.region_of(node);
        announce(&format!("{name} changes the cart without waiting for the other region"))?;
        self.curl.show(node, &patch_cart(patch), 204).await?;

        let response = self.curl.show(node, &get_cart(), 200).await?;
        expect_body(&response, expected.as_bytes(), CART_KEY)
    }

    /// Waits until the node returns the cart with both changes, and shows that read.
    async fn show_merged_cart(&mut self, node: usize) -> Result<(), Failure> {
        let get = get_cart();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let response = self.curl.send(node, &get).await?.response;
            if response.body == MERGED_CART || Instant::now() >= deadline {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }

        // After a timeout, this shows the cart as it is, and fails.
        let response = self.curl.show(node, &get, 200).await?;
        expect_body(&response, MERGED_CART, CART_KEY)
    }
}
