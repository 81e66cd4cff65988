//! Moves the rows of one partition between this node and one other, page by page.
//!
//! An [`Exchange`] either *copies* a partition to this node, which becomes a replica (`copying.rs`), or *leaves* a
//! partition by sending a replica the rows that it lacks (`leaving.rs`). The server gets the exchange from
//! `Transfers::next`, carries out each action, and calls [`Exchange::step`] with the result. Both kinds first compare
//! Merkle trees. A copy then fetches each page while it merges the previous one:
//!
//! ```text
//! action                                   resulting event
//! Move { request for page 1, no rows }     Moved { page 1 }
//! Move { request for page 2, page 1 }      Moved { page 2, merged }
//! Move { no request, page 2 }              Moved { merged }
//! Sync                                     Synced(true)
//! Finish
//! ```
//!
//! This file has what both kinds share. They end as soon as the topology no longer calls for them. After a failure, a
//! copy waits and retries, whereas leaving ends and is scheduled again later.
//!
//! A *source* is an old replica from which this node copies. A partition moves in *phases*, each of which begins with a
//! new topology, and `since` is the epoch of that topology. The `ReplicaPair` has this node's store and view, the other
//! node as its `peer`, and the largest N of any bucket as `n_max`.

use std::time::Duration;

use bytes::Bytes;
use rondo_backoff::Backoff;
use rondo_ring::topology::IncomingReplica;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::Key;

use super::copying::Copying;
use super::leaving::LeavingComparison;
use super::pass::PartitionScan;
use super::progress::TransferObstacle;
use crate::compare::ReplicaPair;
use crate::request::{AntiEntropyRequest, AntiEntropyResponse};

/// How long a copy waits after its first failure, before it retries. Usually the source is just about to install the
/// topology, which the receiver got a moment earlier.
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
        /// The response to the `request`. `None` if there was no request, or the other node did not respond.
        answer: Option<AntiEntropyResponse>,
        /// Whether all rows are merged. True if there were none.
        merged: bool,
    },
    /// The result of [`Action::Sync`]: whether everything is on disk.
    Synced(bool),
}

/// What the driver must do. Exactly one action is outstanding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send `request` to the other node, and at the same time merge `rows` here. [`Event::Moved`] follows when both
    /// have ended.
    Move {
        /// The request. The driver delays it if either node is throttling background work.
        request: Option<AntiEntropyRequest>,
        /// Row keys and envelopes, to be merged without waiting for an fsync
        /// ([`Store::merge_copy`](rondo_storage::store::Store::merge_copy)). They are certain to be on disk only after
        /// `Sync`.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Make sure that all merged rows are on disk. [`Event::Synced`] follows.
    Sync,
    /// Wait for this time. [`Event::Continue`] follows.
    Wait(Duration),
    /// The exchange is over, whether it has succeeded or failed.
    Finish,
}

/// How far an exchange has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExchangeStatus {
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
    Leave(LeavingComparison),
}

/// The state machine of an exchange about one partition with one other node. It reads the store and never waits.
#[derive(Debug)]
pub struct Exchange {
    pub(super) partition: PartitionId,
    pub(super) peer: NodeId,
    /// The topology in which the partition's current phase began.
    pub(super) since: Epoch,
    purpose: Purpose,
    pub(super) status: ExchangeStatus,
    /// Why the last step has failed, if it has. It is shown to operators.
    pub(super) obstacle: Option<TransferObstacle>,
    /// The share that is done, from 0 to 1.
    pub(super) share: f64,
    backoff: Backoff,
}

impl Exchange {
    /// Copies what this node lacks from one source, once that has installed the topology `since`.
    ///
    /// A partition can have several sources, with one exchange for each. `is_last` is true for the last of them, after
    /// which this node has all of the partition's writes.
    pub(super) fn copy(partition: PartitionId, source: NodeId, since: Epoch, is_last: bool) -> Self {
        Self::new(partition, source, since, Purpose::Copy(Copying::new(partition, since, is_last)))
    }

    /// Sends a replica the rows that it lacks.
    pub(super) fn leave(partition: PartitionId, replica: NodeId, since: Epoch) -> Self {
        Self::new(partition, replica, since, Purpose::Leave(LeavingComparison::new(partition, since)))
    }

    fn new(partition: PartitionId, peer: NodeId, since: Epoch, purpose: Purpose) -> Self {
        Self {
            partition,
            peer,
            since,
            purpose,
            status: ExchangeStatus::Running,
            obstacle: None,
            share: 0.0,
            backoff: Backoff::new(RETRY_AFTER_MIN, RETRY_AFTER_MAX),
        }
    }

    /// The partition whose rows move, and the topology in which it began to move.
    pub fn subject(&self) -> (PartitionId, Epoch) {
        (self.partition, self.since)
    }

    /// The other node.
    pub fn peer(&self) -> NodeId {
        self.peer
    }

    /// Takes an event and returns the next action. Reads from the disk. `pair` must have the current view, so that the
    /// exchange ends when the partition has moved on.
    pub fn step(&mut self, event: Event, pair: &ReplicaPair<'_>) -> Action {
        // Any result clears the last obstacle. `Continue` only begins a retry, so operators still see the obstacle
        // until the retry's result is known.
        if event != Event::Continue {
            self.obstacle = None;
        }

        let result = match &mut self.purpose {
            Purpose::Copy(copying) => copying.step(event, pair),
            Purpose::Leave(leaving) => leaving.step(event, pair),
        };
        self.share = self.remaining().map_or(0.0, |remaining| remaining.share(pair.store));
        if let Err(obstacle) = result {
            self.obstacle = Some(obstacle);
        }

        if !self.is_still_needed(pair) {
            return self.fail();
        }

        let action = match result {
            Ok(action) => action,
            Err(_) if self.is_copy() => Action::Wait(self.backoff.next_pause()),
            Err(_) => return self.fail(),
        };

        self.status = match action {
            Action::Move { .. } | Action::Wait(_) => ExchangeStatus::Running,
            Action::Sync => ExchangeStatus::Syncing,
            Action::Finish => ExchangeStatus::Succeeded,
        };
        action
    }

    fn fail(&mut self) -> Action {
        self.status = ExchangeStatus::Failed;
        Action::Finish
    }

    /// The rows that are still to be moved. `None` until the trees are compared.
    fn remaining(&self) -> Option<&PartitionScan> {
        match &self.purpose {
            Purpose::Copy(copying) => copying.remaining.as_ref(),
            Purpose::Leave(leaving) => leaving.remaining.as_ref(),
        }
    }

    /// Whether the current topology still calls for this exchange.
    fn is_still_needed(&self, pair: &ReplicaPair<'_>) -> bool {
        let this = pair.view.this();
        let placement = pair.view.placement_of(self.partition, pair.n_max);

        // Leaving is needed only as long as this node is not a replica again.
        if !self.is_copy() {
            return !placement.takes_writes(this);
        }

        // A copy is needed only in the phase in which it began, and only while the peer is one of this node's sources.
        if placement.since != self.since {
            return false;
        }
        // `handovers` lists each new replica of the partition (`receiver`) with its sources. It has nothing to do with
        // the handover of a drained node.
        let is_from_peer =
            |handover: IncomingReplica| handover.receiver == this && handover.sources.contains(&self.peer);
        pair.view.topology().handovers(self.partition).into_iter().any(is_from_peer)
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
pub(super) fn is_row_of(pair: &ReplicaPair<'_>, partition: PartitionId, row: &[u8]) -> bool {
    let key = Key::from_row(Bytes::copy_from_slice(row));
    key.is_ok_and(|key| pair.view.partition_of(key.token()) == partition)
}
