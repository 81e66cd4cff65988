//! The demo's steps after the outage: the killed node restarts and receives the writes that it missed, and every node
//! returns all records.
//!
//! `curl.show(node, request, status)` sends a request to the node with this index, prints the exchange, and fails on
//! any other status. `curl.check` does the same without printing.

use std::time::Duration;

use http::Method;
use rondo_client::Request;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::{DEMO_BUCKET, Demo, MissedWrite, PACKAGES_BUCKET, announce, expect_body, local_get, quorum_get};
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// How long the delivery of a hint may take. It takes up to two seconds, and longer on a busy machine.
const HANDOFF_TIMEOUT: Duration = Duration::from_secs(10);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Demo<'_> {
    pub(super) async fn restart(&mut self, node: usize) -> Result<(), Failure> {
        let name = self.cluster.nodes[node].name.clone();
        announce(&format!("Restart {name}"))?;

        self.cluster.restart(node).await?;
        self.wait_until_healthy().await?;
        print(&format!("  {name} is ready."))
    }

    /// Checks that the restarted node receives every write that it missed, and shows the first of them.
    pub(super) async fn show_hinted_handoff(&mut self, node: usize) -> Result<(), Failure> {
        announce("Hinted handoff: the other nodes deliver the writes that it missed")?;

        let first = self.missed[0].clone();
        self.wait_until_stored(node, &first.key, &first.value).await?;
        print("  Read its local replica, without contacting the other nodes:")?;
        self.curl.show(node, &local_get(DEMO_BUCKET, &first.key), 200).await?;

        for MissedWrite { key, value } in self.missed.clone() {
            self.wait_until_stored(node, &key, &value).await?;

            let get_from_all = Request::object(Method::GET, DEMO_BUCKET, &key).header("Rondo-R", "3");
            let read = self.curl.check(0, &get_from_all, 200).await?;
            expect_body(&read.response, value.as_bytes(), &key)?;
        }

        let name = &self.cluster.nodes[node].name;
        print(&format!("    … {name} now holds all {} values that were written while it was down", self.missed.len()))
    }

    /// Waits until the node's own disk holds the value.
    async fn wait_until_stored(&mut self, node: usize, key: &str, value: &str) -> Result<(), Failure> {
        let deadline = Instant::now() + HANDOFF_TIMEOUT;
        loop {
            let response = self.curl.check(node, &local_get(DEMO_BUCKET, key), 200).await?.response;
            if holds_only(&response.json()?, value) {
                return Ok(());
            }

            if Instant::now() > deadline {
                let name = &self.cluster.nodes[node].name;
                return Err(Failure::Failed(format!("{name} did not get a write that it missed: {DEMO_BUCKET}/{key}")));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) async fn verify_all_records(&mut self) -> Result<(), Failure> {
        let node_count = self.cluster.nodes.len();
        let record_count = self.records.len();
        let read_count = node_count * record_count;
        announce(&format!("Read every record from every node and compare it byte for byte ({read_count} reads)"))?;

        for node in 0..node_count {
            for record in &self.records {
                let read = self.curl.check(node, &quorum_get(PACKAGES_BUCKET, &record.key), 200).await?;
                expect_body(&read.response, &record.value, &record.key)?;
            }

            let name = &self.cluster.nodes[node].name;
            print(&format!("    {name}: {record_count} of {record_count} equal"))?;
        }
        Ok(())
    }
}

/// Whether a node's own copy has exactly one version, with this text.
fn holds_only(local_copy: &Value, text: &str) -> bool {
    let Some(versions) = local_copy["versions"].as_array() else { return false };
    versions.len() == 1 && versions[0]["text"].as_str() == Some(text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_disk_holds_a_value_when_it_holds_nothing_else() {
        let version = |text: &str| json!({"text": text, "deleted": false});
        assert!(holds_only(&json!({"found": true, "versions": [version("a")]}), "a"));
        assert!(!holds_only(&json!({"found": true, "versions": [version("b")]}), "a"));
        assert!(!holds_only(&json!({"found": true, "versions": [version("a"), version("b")]}), "a"));
        assert!(!holds_only(&json!({"found": false}), "a"));
    }
}
