//! A client that writes rising numbers with default requests, and remembers which were acknowledged. It soon goes on to other
//! keys, because a later write would hide the loss of an earlier one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_model::{HttpRequest, HttpResponse};
use rondo_storage::Key;
use rondo_storage::engine::{Engine, Keyspace};
use serde_json::json;

use crate::exclusions;
use crate::world::World;
use crate::world::http::request;
use crate::world::process::{Node, Presence};

/// Name of the invariant about writes that are missing in the end.
pub const NAME: &str = "nothing is lost but what a confirmation has named";
/// Name of the invariant about requests in the end.
pub const USABLE: &str = "every key is readable and writable in the end";

pub(crate) const EVENTUAL: &str = "fruit";
pub(crate) const LINEARIZABLE: &str = "locks";
/// The bucket that gets its mode during the run.
pub(crate) const LATE: &str = "late";

/// The beginning of each value, by which its number is found in answers and on disks.
const MARK: &str = "number-";
const WRITE_INTERVAL: Duration = Duration::from_millis(150);

/// What the client has written.
#[derive(Default)]
pub(crate) struct Ledger {
    keys: BTreeMap<Key, Entry>,
    /// Whether the client has stopped.
    pub(crate) is_closed: bool,
    /// The number of partitions in which the operator has confirmed a loss.
    pub(crate) confirmed_partitions: u64,
    /// Whether faults have left only undeclared old disks, none of which had been noticed.
    has_no_witness: bool,
}

/// The numbers of one key. They begin at 1.
#[derive(Clone, Copy, Debug, Default)]
struct Entry {
    sent: u64,
    acknowledged: u64,
    /// The last number that had been sent when faults destroyed disks, and the highest one that the replicas had then.
    at_loss: Option<(u64, u64)>,
    /// Whether it is a register on which two unnoticed old disks may have decided.
    is_split: bool,
    sent_at: Duration,
    /// Whether the clocks alone had to put the last write after the one before it, and were not exact enough.
    is_unordered: bool,
}

fn path(key: &Key) -> String {
    format!("/v1/kv/{}/{}", key.bucket(), key.key())
}

fn get(key: &Key) -> HttpRequest {
    request("GET", path(key) + "?siblings=json", "")
}

fn put(key: &Key, number: u64) -> HttpRequest {
    request("PUT", path(key), json!({ "value": format!("{MARK}{number};") }))
}

fn highest_number(text: &str) -> u64 {
    text.split(MARK).skip(1).filter_map(|rest| rest.split(';').next()?.parse().ok()).max().unwrap_or(0)
}

fn number_on_disk(node: &Node, key: &Key) -> u64 {
    let row = node.disk.engine.get(Keyspace::Objects, key.row()).ok().flatten();
    row.map_or(0, |envelope| highest_number(&String::from_utf8_lossy(&envelope)))
}

fn key_in(bucket: &str, name: &str) -> Key {
    Key::new(bucket, name).expect("a valid key")
}

/// Describes a response unless it is a success, which includes a missing key.
fn failure(key: &Key, response: Option<&HttpResponse>) -> Option<String> {
    let shown = response.map(|response| (response.status, &response.body));
    (!matches!(shown, Some((..300 | 404, _)))).then(|| format!("{}: {shown:?}", path(key)))
}

impl World {
    /// Writes through any node, until the ledger is closed.
    pub(crate) fn keep_ledger(&mut self) {
        if self.ledger.is_closed {
            return;
        }
        self.after(WRITE_INTERVAL, Self::keep_ledger);
        let Some(node) = self.any_answering() else { return };
        let has_mode = self.process(node).service.bucket(LATE).is_linearizable();
        let bucket = [EVENTUAL, LINEARIZABLE, LATE][self.random.index(2 + usize::from(has_mode))];
        let key = key_in(bucket, &format!("k{}", self.now.as_secs() + self.random.below(6)));
        let is_split = bucket != EVENTUAL && self.have_old_disks_lost_their_witnesses();
        let has_two_majorities = bucket == EVENTUAL && self.may_have_two_majorities();
        let entry = self.ledger.keys.entry(key.clone()).or_default();
        // A write without an acknowledgement may take effect after the next one.
        if entry.sent > entry.acknowledged {
            return;
        }
        entry.sent += 1;
        entry.is_split |= is_split;
        entry.is_unordered = has_two_majorities && self.now < entry.sent_at + 2 * self.setup.clock_error;
        entry.sent_at = self.now;
        let number = entry.sent;
        self.send_http(node, put(&key, number), move |world, HttpResponse { status, .. }| {
            world.trace.event(world.now, node, "wrote", status.into(), || format!("{} {number}: {status}", path(&key)));
            if status < 300 {
                world.history.count("writes acknowledged");
                world.ledger.keys.entry(key).or_default().acknowledged = number;
            }
        });
    }

    /// Makes [`LATE`] a bucket of documents, and writes the keys that the ledger has there.
    pub(crate) fn store_documents(&mut self, node: usize) {
        let change = request("PUT", format!("/v1/buckets/{LATE}"), json!({ "conflict": "merge" }));
        self.send_http(node, change, move |world, changed| {
            for key in world.ledger.keys.keys().filter(|key| changed.status == 200 && key.bucket() == LATE) {
                world.send_http(node, put(key, 0), |world, response| {
                    world.history.add("documents stored", (response.status < 300).into());
                });
            }
        });
    }

    /// Notes what the replicas still have after a loss. The leftovers of former replicas do not count: they have missed deletes.
    pub(crate) fn note_destroyed_writes(&mut self) {
        self.ledger.has_no_witness |= self.are_only_old_disks_left();
        let are_unnoticed = self.have_old_disks_lost_their_witnesses();
        let replicas = Vec::from_iter(self.ledger.keys.keys().map(|key| self.replicas(key)));
        for ((key, entry), replicas) in self.ledger.keys.iter_mut().zip(replicas) {
            let is_on_old_disk = self.nodes.iter().any(|node| node.is_restored && number_on_disk(node, key) > 0);
            entry.is_split |= are_unnoticed && key.bucket() != EVENTUAL && is_on_old_disk;
            let left =
                replicas.into_iter().map(|replica| &self.nodes[replica]).filter(|node| node.presence != Presence::Gone);
            entry.at_loss = Some((entry.sent, left.map(|node| number_on_disk(node, key)).max().unwrap_or(0)));
        }
    }

    /// Reads and writes a key of each partition, in both modes. Describes a request that has failed.
    pub(crate) async fn probe(&mut self, node: usize) -> Option<String> {
        let layout = self.topology().current().clone();
        let of_bucket = |bucket| {
            let keys = (0..100).map(|number| key_in(bucket, &format!("probe{number}")));
            BTreeMap::from_iter(keys.map(|key| (layout.partition_of(key.token()), key))).into_values()
        };
        let keys = Vec::from_iter([EVENTUAL, LINEARIZABLE].into_iter().flat_map(of_bucket));
        let responses = self.call_all(node, keys.iter().flat_map(|key| [get(key), put(key, 0)])).await;
        responses.iter().enumerate().find_map(|(index, response)| failure(&keys[index / 2], response.as_ref()))
    }

    /// Reads and then writes every key.
    pub(crate) async fn judge_ledger(&mut self, node: usize) {
        let (keys, mut given_up) = (std::mem::take(&mut self.ledger.keys), BTreeSet::new());
        let reads = self.call_all(node, keys.keys().map(get)).await;
        for ((key, entry), response) in keys.iter().zip(reads) {
            self.violated(USABLE, failure(key, response.as_ref()));
            let found = response.map_or(0, |response| highest_number(&response.body));
            if found >= entry.acknowledged || exclusions::SPLIT_REGISTER.applies_if(entry.is_split) {
                continue;
            }
            let is_stored = |replica: usize| number_on_disk(&self.nodes[replica], key) >= entry.acknowledged;
            let is_hidden = found + 1 == entry.acknowledged && self.replicas(key).into_iter().any(is_stored);
            if exclusions::SPLIT_OVERWRITE.applies_if(entry.is_unordered && is_hidden) {
                continue;
            }
            let was_destroyed = entry.at_loss.is_some_and(|(sent, left)| entry.acknowledged <= sent && found >= left);
            let has_it =
                |node: &Node| node.presence == Presence::Gone && number_on_disk(node, key) >= entry.acknowledged;
            if was_destroyed && self.nodes.iter().any(has_it) {
                // The cluster could not know that this disk would never return.
                given_up.insert(self.topology().current().partition_of(key.token()));
            } else if !exclusions::NO_COPY_LEFT.applies_if(was_destroyed) {
                self.violated(NAME, [format!("{} has {found} after {entry:?}", path(key))]);
            }
        }
        self.history.add("partitions with a confirmed loss", given_up.len());
        let confirmed = self.ledger.confirmed_partitions;
        let is_more =
            given_up.len() as u64 > confirmed && !exclusions::NO_WITNESS.applies_if(self.ledger.has_no_witness);
        self.violated(NAME, is_more.then(|| format!("{given_up:?} have lost writes, but {confirmed} were named")));
        let writes = self.call_all(node, keys.keys().map(|key| put(key, 0))).await;
        self.violated(USABLE, keys.keys().zip(writes).filter_map(|(key, response)| failure(key, response.as_ref())));
    }
}
