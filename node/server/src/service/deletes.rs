//! Records deletes of many keys (range deletes) in the event history of all members.
//!
//! An application may delete ranges all day, so the events are limited for each sender. A sender's first delete begins
//! a *period* of one minute. The first few deletes of the period get an event each, at once. The further ones share one
//! event at the end of the period. That event describes the largest of them, which is the one to look at after an
//! accident.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::ClusterVersion;
use rondo_text::counted;

use crate::service::notices::Notice;
use crate::service::{Service, SharedServices};

const PERIOD: Duration = Duration::from_secs(60);
/// The deletes of one sender that get events of their own in a period.
const SINGLE_MAX: usize = 5;
/// The number of senders that are told apart in a period. Further ones count as one.
const SENDERS_MAX: usize = 1_024;

/// A request that has deleted many keys.
#[derive(Clone, Debug)]
pub struct RangeDelete {
    /// The bucket.
    pub bucket: String,
    /// The range, in words.
    pub range: String,
    /// The number of keys that were deleted.
    pub keys: u64,
    /// Whether the request has reached the end of its range.
    pub is_complete: bool,
    /// Who sent it.
    pub by: String,
}

/// The deletes of one sender since the first one of its period.
#[derive(Debug, Default)]
struct Period {
    /// The number of deletes that got an event of their own.
    single_events: usize,
    /// The number of further deletes, which share one event.
    further_deletes: u64,
    /// The number of keys that the further deletes have deleted.
    further_keys: u64,
    /// The further delete with the most keys.
    largest: Option<RangeDelete>,
}

/// The periods that have not ended, by sender.
#[derive(Debug, Default)]
pub(crate) struct RecentDeletes(Mutex<BTreeMap<String, Period>>);

impl RangeDelete {
    /// The text of an event, such as `bucket logs, 12 keys: <range>`. [`Event`](crate::Event) parses the bucket and the
    /// range out of it, so the format is fixed.
    fn detail(&self, remark: &str) -> String {
        let keys = counted(self.keys, "key", "keys");
        let end = if self.is_complete { "" } else { ", stopped early" };
        format!("bucket {}, {keys}{end}{remark}: {}", self.bucket, self.range)
    }
}

impl Period {
    /// Counts a delete. Returns it if it gets an event of its own.
    fn add(&mut self, delete: RangeDelete) -> Option<RangeDelete> {
        if self.single_events < SINGLE_MAX {
            self.single_events += 1;
            return Some(delete);
        }

        self.further_deletes += 1;
        self.further_keys += delete.keys;
        if self.largest.as_ref().is_none_or(|largest| largest.keys < delete.keys) {
            self.largest = Some(delete);
        }
        None
    }

    /// The detail and the sender of the event for the further deletes, if there were any.
    fn summary(self) -> Option<(String, String)> {
        let largest = self.largest?;
        let requests = counted(self.further_deletes, "further delete", "further deletes");
        let keys = counted(self.further_keys, "key", "keys");

        let remark = format!(", the largest of {requests} with {keys} in the last minute");
        Some((largest.detail(&remark), largest.by))
    }
}

impl Service {
    /// Adds a delete of many keys to the event history of all members that are up. Does not wait for them.
    pub fn note_range_delete(&self, delete: RangeDelete) {
        if delete.keys == 0 {
            return;
        }

        let mut periods = self.shared.recent_deletes.0.lock();

        // The senders beyond the limit share one period, under the empty name.
        let has_own_period = periods.len() < SENDERS_MAX || periods.contains_key(&delete.by);
        let sender = if has_own_period { delete.by.clone() } else { String::new() };

        let begins_period = !periods.contains_key(&sender);
        if begins_period {
            rondo_host::spawn(end_period(self.shared.clone(), sender.clone()));
        }

        let period = periods.entry(sender).or_default();
        if let Some(delete) = period.add(delete) {
            rondo_host::spawn(publish(self.shared.clone(), delete.detail(""), delete.by));
        }
    }
}

/// Waits for the end of a sender's period, and publishes the event for its further deletes.
async fn end_period(shared: Arc<SharedServices>, sender: String) {
    tokio::time::sleep(PERIOD).await;

    let period = shared.recent_deletes.0.lock().remove(&sender);
    if let Some((detail, by)) = period.and_then(Period::summary) {
        publish(shared, detail, by).await;
    }
}

/// Adds an event to the history of this node, and of the other members.
async fn publish(shared: Arc<SharedServices>, detail: String, by: String) {
    let Some(view) = shared.membership.now().view.clone() else { return };

    // A node of release 0.4.0 cannot read a history that contains such an event, whether from its disk or from a peer.
    if view.cluster_version() < ClusterVersion::DELETE_EVENTS {
        return;
    }

    let notice = Notice::Deleted { node: shared.history.node().into(), detail, by };
    // `take` records the event on this node, and `broadcast` sends it to the others.
    shared.notices.take(&notice, shared.clock.now());
    shared.notices.broadcast(&view, &notice).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_delete_stands_out_among_many_small_ones() {
        let delete = |keys| {
            let (bucket, range, by) = ("b".into(), format!("prefix \"{keys}\""), "the token t".into());
            RangeDelete { bucket, range, keys, is_complete: true, by }
        };
        let mut period = Period::default();
        let single = (0..100).filter_map(|at| period.add(delete(if at == 50 { 9_000 } else { 1 })));
        assert_eq!(Vec::from_iter(single.map(|it| it.detail(""))), ["bucket b, 1 key: prefix \"1\""; SINGLE_MAX]);
        let expected =
            "bucket b, 9000 keys, the largest of 95 further deletes with 9094 keys in the last minute: prefix \"9000\"";
        assert_eq!(period.summary(), Some((expected.into(), "the token t".into())));
        assert_eq!(Period::default().summary(), None);
    }
}
