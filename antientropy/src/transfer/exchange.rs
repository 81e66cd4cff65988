//! Moves the rows of one partition from one node to another, page by page.

use std::time::Duration;

use bytes::Bytes;
use rondo_backoff::Backoff;
use rondo_ring::topology::Handover;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::Key;

use super::copying::Copying;
use super::leaving::Leaving;
use super::progress::Obstacle;
use crate::compare::Pair;
use crate::question::{Answer, Question};

/// How long a copy waits after its first failure. Then it repeats what has failed. Usually the source is only about to install
/// the topology, which the receiver has got a moment earlier.
const RETRY_AFTER_MIN: Duration = Duration::from_millis(20);
/// The pause doubles with each failure, up to this time.
const RETRY_AFTER_MAX: Duration = Duration::from_millis(500);

/// What has happened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The exchange starts, or the requested time has passed.
    Continue,
    /// The result of [`Action::Move`].
    Moved {
        /// The answer to the question. `None` if there was no question or no answer.
        answer: Option<Answer>,
        /// Whether all rows are merged. True if there were none.
        merged: bool,
    },
    /// The result of [`Action::Sync`]: whether everything is on disk.
    Synced(bool),
}

/// What the driver must do. Exactly one action is outstanding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the other node, and at the same time merge rows here. [`Event::Moved`] follows when both have ended.
    Move {
        /// The question. It waits for its turn if the throttle of either node demands a pause.
        question: Option<Question>,
        /// Row keys and envelopes, to be merged with interval durability
        /// ([`Store::merge_copy`](rondo_storage::store::Store::merge_copy)).
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Make sure that all merged rows are on disk. [`Event::Synced`] follows.
    Sync,
    /// Wait for this time. [`Event::Continue`] follows.
    Wait(Duration),
    /// The exchange is over.
    Finish,
}

/// How an exchange stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Running,
    /// All rows have arrived, and wait for [`Action::Sync`].
    Syncing,
    /// The receiving node has all rows, durably.
    Succeeded,
    /// The exchange ended early. It can be repeated, unless the partition has moved on.
    Failed,
}

#[derive(Debug)]
enum Purpose {
    Copy(Copying),
    Leave(Leaving),
}

/// The state machine of an exchange about one partition with one other node. It reads the store and never waits.
#[derive(Debug)]
pub struct Exchange {
    pub(super) partition: PartitionId,
    pub(super) peer: NodeId,
    pub(super) since: Epoch,
    purpose: Purpose,
    pub(super) outcome: Outcome,
    pub(super) obstacle: Option<Obstacle>,
    /// The share that is done, from 0 to 1.
    pub(super) share: f64,
    backoff: Backoff,
}

impl Exchange {
    /// Copies what this node lacks from a source that has installed the topology `since`. `is_last`: no other source
    /// follows.
    pub(super) fn copy(partition: PartitionId, source: NodeId, since: Epoch, is_last: bool) -> Self {
        Self::new(partition, source, since, Purpose::Copy(Copying::new(partition, since, is_last)))
    }

    /// Sends a replica what that one lacks.
    pub(super) fn leave(partition: PartitionId, replica: NodeId, since: Epoch) -> Self {
        Self::new(partition, replica, since, Purpose::Leave(Leaving::new(partition, since)))
    }

    fn new(partition: PartitionId, peer: NodeId, since: Epoch, purpose: Purpose) -> Self {
        let outcome = Outcome::Running;
        let backoff = Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX);
        Self { partition, peer, since, purpose, outcome, obstacle: None, share: 0.0, backoff }
    }

    /// The partition whose rows move, and the topology in which it began to move.
    pub fn subject(&self) -> (PartitionId, Epoch) {
        (self.partition, self.since)
    }

    /// The other node.
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Takes an event and returns the next action. Reads from the disk. `pair` must have the present view: the exchange
    /// ends when the partition has moved on.
    pub fn step(&mut self, event: Event, pair: &Pair<'_>) -> Action {
        // What has failed is only tried again. It is not known to work before the next event.
        let obstacle = self.obstacle.filter(|_| event == Event::Continue);
        let (next, left) = match &mut self.purpose {
            Purpose::Copy(copying) => (copying.step(event, pair), &copying.left),
            Purpose::Leave(leaving) => (leaving.step(event, pair), &leaving.left),
        };
        self.share = left.as_ref().map_or(0.0, |left| left.share(pair.store));
        self.obstacle = next.as_ref().err().copied().or(obstacle);
        let action = match next {
            _ if !self.is_due(pair) => None,
            Ok(action) => Some(action),
            Err(_) => self.is_copy().then(|| Action::Wait(self.backoff.next_pause())),
        };
        self.outcome = match action {
            None => Outcome::Failed,
            Some(Action::Finish) => Outcome::Succeeded,
            Some(Action::Sync) => Outcome::Syncing,
            Some(_) => Outcome::Running,
        };
        action.unwrap_or(Action::Finish)
    }

    /// Whether the partition is where it was when the exchange began, and the other node still a source.
    fn is_due(&self, pair: &Pair<'_>) -> bool {
        let (view, partition) = (pair.view, self.partition);
        let placement = view.placement_of(partition, pair.n_max);
        let is_source = |handover: Handover| handover.receiver == view.this() && handover.sources.contains(&self.peer);
        match self.is_copy() {
            true => placement.since == self.since && view.topology().handovers(partition).into_iter().any(is_source),
            false => !placement.takes_writes(view.this()),
        }
    }

    /// The number of bytes that have arrived since the last call.
    pub(super) fn take_bytes(&mut self) -> u64 {
        match &mut self.purpose {
            Purpose::Copy(copying) => std::mem::take(&mut copying.bytes),
            Purpose::Leave(_) => 0,
        }
    }

    /// The number of bytes that have arrived, and are not merged yet.
    pub(super) fn unmerged_bytes(&self) -> u64 {
        match &self.purpose {
            Purpose::Copy(copying) => copying.page_bytes(),
            Purpose::Leave(_) => 0,
        }
    }

    pub(super) fn is_copy(&self) -> bool {
        matches!(self.purpose, Purpose::Copy(_))
    }
}

/// Whether this is the row of a valid key in the partition. Only such a row can be merged.
pub(super) fn is_row_of(pair: &Pair<'_>, partition: PartitionId, row: &[u8]) -> bool {
    let key = Key::from_row(Bytes::copy_from_slice(row));
    key.is_ok_and(|key| pair.view.partition_of(key.token()) == partition)
}
