//! Finds the writes that other nodes have missed, and reports which replicas are behind.
//!
//! A replica's *backlog* is the writes that it lacks for longer than ordinary replication lag explains.
//! [`Backlogs`](rondo_antientropy::Backlogs) decides that from the progress of rounds, and from the store's hints,
//! which this file passes to it. Other nodes ask for the result, a [`BacklogReport`], to show the cluster's status, to
//! drain a node, or to count a bucket's keys.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_antientropy::Backlog;
use rondo_antientropy::backlog::MissedWrites;
use rondo_ring::{Liveness, NodeId, View};
use rondo_simulation::mutant;
use serde::{Deserialize, Serialize};

use super::AntiEntropy;

/// Missed writes without a hint count as at least this old. They are not on their way to the replica, so they are no
/// ordinary replication lag, however young they are.
const OMISSION_AGE_MIN: Duration = Duration::from_secs(1);

/// What one member knows about replicas that are behind. Members send this to each other.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BacklogReport {
    pub(crate) backlogs: Vec<Backlog>,
    /// The time since the member last knew of a backlog.
    pub(crate) since_last: Option<Duration>,
}

impl AntiEntropy {
    /// What this node knows now about replicas that are behind.
    pub(crate) fn backlog_report(&self) -> BacklogReport {
        if mutant("ignores backlogs") {
            return BacklogReport::default();
        }

        if let Some(view) = self.view() {
            self.note_missed_writes(&view);
        }

        let now = self.clock.now();
        let backlogs = self.backlogs.lock();
        BacklogReport { backlogs: backlogs.all(now), since_last: backlogs.since_last(now) }
    }

    /// Passes the current missed writes to `Backlogs`.
    pub(super) fn note_missed_writes(&self, view: &View) {
        let missed = self.missed_writes(view);
        self.backlogs.lock().on_missed_writes(&missed, self.clock.now());
    }

    /// The writes that each node has missed: those for which this node keeps a hint, and the *omissions*, for which it
    /// keeps only a note that some writes were missed.
    pub(crate) fn missed_writes(&self, view: &View) -> BTreeMap<NodeId, MissedWrites> {
        let now_us = self.store.clock().now_us();
        let age = |since_us| Duration::from_micros(now_us.saturating_sub(since_us));
        let mut by_node = BTreeMap::<NodeId, MissedWrites>::new();

        for (node, hints) in self.store.hints().counts() {
            if hints.count > 0 {
                let missed = by_node.entry(node).or_default();
                missed.hints = hints.count;
                missed.bytes = hints.bytes;
                missed.age = age(hints.oldest_us);
            }
        }

        for (node, omission) in self.store.hints().omissions() {
            let omission_age = age(omission.first_us).max(OMISSION_AGE_MIN);
            let missed = by_node.entry(node).or_default();
            missed.age = missed.age.max(omission_age);
        }

        for (node, missed) in &mut by_node {
            missed.is_down = view.liveness(*node) == Liveness::Down;
        }

        by_node
    }
}
