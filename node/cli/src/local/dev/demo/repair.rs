//! The demo's steps from the restart of the killed node on: it gets the writes it missed, and every node returns all
//! records.

use std::time::Duration;

use http::Method;
use rondo_client::Request;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::BUCKET;
use super::steps::{DEMO, Demo, at_r2, same, step};
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// Time limit for the delivery of hints. It takes up to two seconds, and longer on a busy machine.
const DELIVERED_WITHIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(20);

impl Demo<'_> {
    pub(super) async fn bring_back(&mut self, node: usize) -> Result<(), Failure> {
        let name = self.cluster.nodes[node].name.clone();
        step(&format!("Restart {name}"))?;
        self.cluster.restart(node).await?;
        self.settled("healthy").await?;
        print(&format!("  {name} is ready."))?;

        step("Hinted handoff: the other nodes deliver the writes that it missed")?;
        let (key, value) = self.missed[0].clone();
        self.held(node, &key, &value).await?;
        print("  Read its local replica, without contacting the other nodes:")?;
        self.curl.show(node, &local(&key), 200).await?;
        for (key, value) in self.missed.clone() {
            self.held(node, &key, &value).await?;
            let all = Request::object(Method::GET, DEMO, &key).header("Rondo-R", "3");
            let read = self.curl.check(0, &all, 200).await?;
            same(&read.answer, value.as_bytes(), &key)?;
        }
        print(&format!("    … {name} now holds all {} values that were written while it was down", self.missed.len()))
    }

    /// Waits until the node's own disk holds the value.
    async fn held(&mut self, node: usize, key: &str, value: &str) -> Result<(), Failure> {
        let deadline = Instant::now() + DELIVERED_WITHIN;
        loop {
            let answer = self.curl.check(node, &local(key), 200).await?.answer;
            if holds(&answer.json()?, value) {
                return Ok(());
            }
            if Instant::now() > deadline {
                let name = &self.cluster.nodes[node].name;
                return Err(Failure::Failed(format!("{name} did not get a write that it missed: {DEMO}/{key}")));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    pub(super) async fn verify(&mut self) -> Result<(), Failure> {
        let nodes = self.cluster.nodes.len();
        step(&format!(
            "Read every record from every node and compare it byte for byte ({} reads)",
            nodes * self.records.len()
        ))?;
        for node in 0..nodes {
            for record in self.records.clone() {
                let read = self.curl.check(node, &at_r2(BUCKET, &record.key), 200).await?;
                same(&read.answer, &record.value, &record.key)?;
            }
            print(&format!(
                "    {}: {} of {} equal",
                self.cluster.nodes[node].name,
                self.records.len(),
                self.records.len()
            ))?;
        }
        Ok(())
    }
}

/// Creates a request for what a node's own disk holds of a key in the demo bucket.
fn local(key: &str) -> Request {
    Request::get(format!("/v1/local/{DEMO}/{key}"))
}

/// Returns true if `body` has exactly one version, with this text.
fn holds(body: &Value, text: &str) -> bool {
    let versions = body["versions"].as_array().map(Vec::as_slice).unwrap_or_default();
    matches!(versions, [version] if version["text"].as_str() == Some(text))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_disk_holds_a_value_when_it_holds_nothing_else() {
        let version = |text: &str| json!({"text": text, "deleted": false});
        assert!(holds(&json!({"found": true, "versions": [version("a")]}), "a"));
        assert!(!holds(&json!({"found": true, "versions": [version("b")]}), "a"));
        assert!(!holds(&json!({"found": true, "versions": [version("a"), version("b")]}), "a"));
        assert!(!holds(&json!({"found": false}), "a"));
    }
}
