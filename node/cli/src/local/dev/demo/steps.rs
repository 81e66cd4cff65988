//! The order of the demo without regions, and its first steps: load records, read them, kill a node, keep reading and
//! writing, and create and resolve a conflict.
//!
//! `curl.show(node, request, status)` sends a request to the node with this index, prints the exchange, and fails on
//! any other status. `curl.check` does the same without printing.

use std::time::Duration;

use http::Method;
use rondo_client::{Answer, Request};

use super::{
    DEMO_BUCKET, Demo, HEALTHY_TIMEOUT, MissedWrite, NODES_MIN, PACKAGES_BUCKET, announce, expect_body, packages,
    quorum_get,
};
use crate::arguments::BulkWrite;
use crate::bulk::load::send::send;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// The number of writes, and of reads, while a node is down.
const REQUESTS_WHILE_DOWN: usize = 100;

/// The distance between the records that are shown as examples.
const SAMPLE_STRIDE: usize = 7;

/// How many keys are tried to find one that a given node replicates. In the largest cluster, about one in five is.
const KEY_CANDIDATES_MAX: usize = 1_000;

/// The keys that are written while a node is down. That node is a replica of each, so it misses every write.
struct OutageKeys {
    /// The keys for the writes with W = 2.
    quorum_writes: Vec<String>,

    /// The key for the write with W = 3, which fails.
    write_to_all: String,

    /// The key that gets siblings.
    conflict: String,
}

impl Demo<'_> {
    pub(super) async fn run_without_regions(&mut self) -> Result<(), Failure> {
        self.load_records().await?;
        self.read_samples().await?;

        // The last node is killed, so the nodes with lower indexes are the survivors.
        let victim = self.cluster.nodes.len() - 1;
        let survivor_count = victim;
        let keys = self.choose_outage_keys(victim).await?;

        self.kill(victim).await?;
        self.read_and_write_while_down(keys.quorum_writes, survivor_count).await?;
        self.fail_to_write_to_all(&keys.write_to_all).await?;
        self.create_and_resolve_siblings(&keys.conflict, survivor_count).await?;

        self.restart(victim).await?;
        self.show_hinted_handoff(victim).await?;

        self.merge_cart_changes().await?;
        self.verify_all_records().await
    }

    async fn load_records(&mut self) -> Result<(), Failure> {
        announce("Load 500 Debian package records, each acknowledged by two disks")?;
        self.wait_until_healthy().await?;

        let endpoints: Vec<_> = self.cluster.nodes.iter().map(|node| node.endpoint.clone()).collect();
        let urls: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
        print(&format!(
            "  $ rondo load packages.jsonl --bucket {PACKAGES_BUCKET} --w 2 --endpoint {}",
            urls.join(",")
        ))?;

        // The records are read twice: first to check and count them, then to send them.
        let options = BulkWrite { w: Some("2".into()), concurrency: 32, retry_for: HEALTHY_TIMEOUT };
        let totals = packages()?.check()?;
        let summary = send(packages()?, Some(totals), PACKAGES_BUCKET, &endpoints, &options).await?;

        let records = summary.totals.records;
        let seconds = summary.duration.as_secs_f64();
        let rate = records as f64 / seconds.max(1e-6);
        print(&format!("    {records} records in {seconds:.2} s, {rate:.0} records/s"))
    }

    async fn read_samples(&mut self) -> Result<(), Failure> {
        announce("Read from any node; two replicas must respond")?;

        for node in 0..NODES_MIN {
            let record = &self.records[node * SAMPLE_STRIDE];
            let response = self.curl.show(node, &quorum_get(PACKAGES_BUCKET, &record.key), 200).await?;
            expect_body(&response, &record.value, &record.key)?;
        }
        Ok(())
    }

    /// Chooses keys that the victim replicates. With more than three nodes, other keys would not notice its outage.
    async fn choose_outage_keys(&mut self, victim: usize) -> Result<OutageKeys, Failure> {
        let mut quorum_writes = Vec::new();
        for i in 0..REQUESTS_WHILE_DOWN {
            let key = self.key_replicated_by(victim, &format!("meanwhile-{i}")).await?;
            quorum_writes.push(key);
        }

        let write_to_all = self.key_replicated_by(victim, "all-three").await?;
        let conflict = self.key_replicated_by(victim, "basket").await?;
        Ok(OutageKeys { quorum_writes, write_to_all, conflict })
    }

    /// Returns the first of the keys `STEM`, `STEM-1`, `STEM-2` and so on in the demo bucket that the node replicates.
    async fn key_replicated_by(&mut self, node: usize, stem: &str) -> Result<String, Failure> {
        let mut key = stem.to_string();
        for suffix in 1..=KEY_CANDIDATES_MAX {
            if self.is_replica(node, DEMO_BUCKET, &key).await? {
                return Ok(key);
            }
            key = format!("{stem}-{suffix}");
        }

        let name = &self.cluster.nodes[node].name;
        Err(Failure::Failed(format!("{name} is a replica of none of {KEY_CANDIDATES_MAX} keys in {DEMO_BUCKET}")))
    }

    async fn kill(&mut self, node: usize) -> Result<(), Failure> {
        let node = &mut self.cluster.nodes[node];
        let name = &node.name;
        announce(&format!("Kill {name}"))?;

        let pid = node.kill().await?;
        print(&format!("  $ kill -9 {pid}"))
    }

    /// Writes through one survivor and reads through the next. It starts before they have detected the failure.
    async fn read_and_write_while_down(&mut self, keys: Vec<String>, survivor_count: usize) -> Result<(), Failure> {
        announce("Two of three replicas are a quorum, so reads and writes continue")?;

        let mut slowest = Duration::ZERO;
        for (i, key) in keys.into_iter().enumerate() {
            let value = format!("written while a node was down, {i}");
            let put = quorum_put(&key, &value);
            let get = quorum_get(DEMO_BUCKET, &key);
            let writer = i % survivor_count;
            let reader = (i + 1) % survivor_count;

            // Only the first pair of requests is printed.
            if i == 0 {
                self.curl.show(writer, &put, 204).await?;
                self.curl.show(reader, &get, 200).await?;
            } else {
                let write = self.curl.check(writer, &put, 204).await?;
                let read = self.curl.check(reader, &get, 200).await?;
                slowest = slowest.max(write.took).max(read.took);
                expect_body(&read.response, value.as_bytes(), &key)?;
            }

            self.missed.push(MissedWrite { key, value });
        }

        let ms = 1e3 * slowest.as_secs_f64();
        print(&format!(
            "    … {REQUESTS_WHILE_DOWN} writes and {REQUESTS_WHILE_DOWN} reads, all successful; the slowest took {ms:.1} ms"
        ))
    }

    async fn fail_to_write_to_all(&mut self, key: &str) -> Result<(), Failure> {
        announce("A write that needs all three replicas fails, and the response says so")?;

        let put = text_put(key, "needs three replicas").header("Rondo-W", "3");
        let response = self.curl.show(0, &put, 503).await?;

        let problem: serde_json::Value = response.json()?;
        if !problem["outcome"].is_string() {
            return Err(Failure::Failed("the response does not state the outcome of the write".into()));
        }
        Ok(())
    }

    /// Two clients replace the same version through two nodes. A third write then replaces both siblings.
    async fn create_and_resolve_siblings(&mut self, key: &str, survivor_count: usize) -> Result<(), Failure> {
        announce("Two clients change the same value concurrently")?;
        let last_survivor = survivor_count - 1;

        let original = self.curl.show(0, &quorum_put(key, "apples"), 204).await?;
        let original_context = context_of(&original)?;
        for (node, value) in [(0, "apples, pears"), (last_survivor, "apples, plums")] {
            let put = quorum_put(key, value).header("Rondo-Context", &original_context);
            self.curl.show(node, &put, 204).await?;
        }

        print("  Both values are kept as siblings. A read returns them with status 409.")?;
        let siblings = self.curl.show(0, &quorum_get(DEMO_BUCKET, key), 409).await?;
        if siblings.header("Rondo-Siblings") != Some("2") {
            return Err(Failure::Failed("two siblings were expected".into()));
        }

        print("  A write that sends the context from that response replaces both.")?;
        let merged = "apples, pears, plums";
        let put = quorum_put(key, merged).header("Rondo-Context", context_of(&siblings)?);
        self.curl.show(0, &put, 204).await?;

        let resolved = self.curl.show(last_survivor, &quorum_get(DEMO_BUCKET, key), 200).await?;
        self.missed.push(MissedWrite { key: key.into(), value: merged.into() });
        expect_body(&resolved, merged.as_bytes(), key)
    }
}

/// Creates a PUT of a text in the demo bucket.
fn text_put(key: &str, value: &str) -> Request {
    Request::object(Method::PUT, DEMO_BUCKET, key).header("Content-Type", "text/plain").body(value.to_string())
}

/// Creates a PUT of a text in the demo bucket, with W = 2.
fn quorum_put(key: &str, value: &str) -> Request {
    text_put(key, value).header("Rondo-W", "2")
}

fn context_of(response: &Answer) -> Result<String, Failure> {
    match response.header("Rondo-Context") {
        Some(context) => Ok(context.into()),
        None => Err(Failure::Failed("the response has no Rondo-Context".into())),
    }
}
