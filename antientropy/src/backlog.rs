//! Decides which replicas are *behind*: they respond, but lack writes that another node has.
//!
//! Under load, every replica lacks the latest writes. So missing writes count as a *backlog* only if they are 5 s old,
//! or were missed during an outage. A node learns of them in two ways:
//!
//! - *Handoffs*: as a coordinator, it notes the writes that a replica has missed, usually as hints. For example, n2
//!   returns from an outage, and n1 has 900 hints for it. n2 is behind until they are delivered, and is *catching up*
//!   as long as their number reaches a new low every 10 s.
//! - *Repairs*: an anti-entropy *round*, which compares this node's data with one peer's, finds old writes that one of
//!   the two lacks.
//!
//! The server reports both to [`Backlogs`]. The cluster status, drains and bucket counts collect the resulting
//! [`Backlog`]s from all members.
//!
//! `now` and the fields that end in `_at` are instants on the node's monotonic clock. `age` is a length of time.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_ring::NodeId;
use serde::{Deserialize, Serialize};

/// A replica is behind if it lacks a write of this age. Under load, younger writes are missing all the time.
pub const BEHIND_AFTER: Duration = Duration::from_secs(5);
/// A repair counts only after this time. Most repairs are over before an operator could react to them.
const REPAIR_NOTICED_AFTER: Duration = Duration::from_secs(1);
/// A replica is catching up if its backlog has shrunk within this time.
const PROGRESS_WITHIN: Duration = Duration::from_secs(10);

/// The writes that one replica lacks, as far as one node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backlog {
    /// The replica.
    pub node: NodeId,
    /// The number of hints that are kept for the replica.
    pub hints: u64,
    /// The total size of the hints.
    pub hint_bytes: u64,
    /// The estimated number of keys that anti-entropy has yet to repair on the replica. Some may also have hints.
    pub unrepaired: u64,
    /// The age of the oldest missing write.
    pub age: Duration,
    /// Whether the backlog is shrinking.
    pub is_catching_up: bool,
}

impl Backlog {
    /// The number of missing writes. It is a lower bound, because a hint or a key can stand for several.
    pub fn writes(&self) -> u64 {
        self.hints.max(self.unrepaired)
    }

    /// Adds what another source knows about the same replica.
    pub fn add(&mut self, other: &Self) {
        // Hints are added up, because each write has its hint on only one node. Unrepaired keys are not, because the
        // rounds of different nodes find the same keys.
        self.hints += other.hints;
        self.hint_bytes += other.hint_bytes;
        self.unrepaired = self.unrepaired.max(other.unrepaired);

        self.age = self.age.max(other.age);
        self.is_catching_up |= other.is_catching_up;
    }
}

/// The writes that this node has coordinated, and that another node has missed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MissedWrites {
    /// The number of hints. It can be 0 if there was no room to store them.
    pub hints: u64,
    /// The total size of the hints.
    pub bytes: u64,
    /// The age of the oldest write.
    pub age: Duration,
    /// Whether the node that missed the writes is down.
    pub is_down: bool,
}

/// What a round has yet to repair, if it has found writes that are older than [`BEHIND_AFTER`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Unrepaired {
    /// The estimated number of keys that this node lacks.
    pub here: u64,
    /// The estimated number of keys that the other node lacks.
    pub there: u64,
    /// The age of the oldest write that the round has found.
    pub age: Duration,
}

/// Tracks the writes that one replica has missed, and how their delivery progresses.
#[derive(Debug)]
struct HandoffProgress {
    missed: MissedWrites,
    /// When the replica was last seen down.
    down_at: Option<Duration>,
    /// The smallest number of hints since the replica was last down.
    fewest_hints: u64,
    /// When `fewest_hints` was reached.
    progressed_at: Duration,
}

/// Tracks the repair of old writes with one peer, which can take several rounds.
#[derive(Debug)]
struct RepairProgress {
    unrepaired: Unrepaired,
    began_at: Duration,
    /// When either node last stored rows of the repair.
    progressed_at: Duration,
    /// True if the current round has found old writes. False if the entry is only carried over from the last round.
    is_confirmed: bool,
}

/// The backlogs that one node knows of.
#[derive(Debug)]
pub struct Backlogs {
    this: NodeId,
    /// Keyed by the replica that missed the writes.
    handoffs: BTreeMap<NodeId, HandoffProgress>,
    /// Keyed by the other node of the round.
    repairs: BTreeMap<NodeId, RepairProgress>,
    /// When a replica was last known to be behind.
    last_behind_at: Option<Duration>,
}

impl Backlogs {
    /// Creates the backlogs of a node that knows of none.
    pub fn new(this: NodeId) -> Self {
        Self { this, handoffs: BTreeMap::new(), repairs: BTreeMap::new(), last_behind_at: None }
    }

    /// Updates the writes that each node has missed. A node that is not in `all` lacks none. Must be called several
    /// times a second.
    pub fn on_missed_writes(&mut self, all: &BTreeMap<NodeId, MissedWrites>, now: Duration) {
        self.handoffs.retain(|node, _| all.contains_key(node));

        for (&node, &missed) in all {
            let new = HandoffProgress { missed, down_at: None, fewest_hints: missed.hints, progressed_at: now };
            self.handoffs.entry(node).or_insert(new).update(missed, now);
        }

        if !self.all(now).is_empty() {
            self.last_behind_at = Some(now);
        }
    }

    /// Records what the round with `peer` has yet to repair.
    pub fn on_unrepaired(&mut self, peer: NodeId, unrepaired: Unrepaired, now: Duration) {
        let new = RepairProgress { unrepaired, began_at: now, progressed_at: now, is_confirmed: true };
        let repair = self.repairs.entry(peer).or_insert(new);

        repair.unrepaired = unrepaired;
        repair.is_confirmed = true;
    }

    /// Notes that this node or `peer` has stored rows of their round.
    pub fn on_rows_stored(&mut self, peer: NodeId, now: Duration) {
        if let Some(repair) = self.repairs.get_mut(&peer) {
            repair.progressed_at = now;
        }
    }

    /// Notes that the round with `peer` has succeeded. A round that fails changes nothing. `has_covered_all` says that
    /// the round left no partition or difference to a later one.
    pub fn on_round_succeeded(&mut self, peer: NodeId, has_covered_all: bool) {
        let Some(repair) = self.repairs.get_mut(&peer) else { return };

        // If this round has found old writes and left some partitions out, those probably lack writes too. The entry
        // then stays for the next round, whose success removes it unless the same happens again.
        if repair.is_confirmed && !has_covered_all {
            repair.is_confirmed = false;
            return;
        }

        self.repairs.remove(&peer);
    }

    /// Forgets the repairs with nodes that are down or share no keys with this one, because no round would end them.
    pub fn keep_repairs_with(&mut self, is_peer: impl Fn(NodeId) -> bool) {
        self.repairs.retain(|peer, _| is_peer(*peer));
    }

    /// The backlogs of the replicas that are behind and not down. A replica can appear once for its hints and once for
    /// a repair. This node itself can appear once for each peer.
    pub fn all(&self, now: Duration) -> Vec<Backlog> {
        let mut all = Vec::new();

        for (&node, handoff) in &self.handoffs {
            all.extend(handoff.backlog(node, now));
        }

        for (&peer, repair) in &self.repairs {
            all.extend(repair.backlog(self.this, repair.unrepaired.here, now));
            all.extend(repair.backlog(peer, repair.unrepaired.there, now));
        }

        all
    }

    /// The time since a replica was last known to be behind.
    pub fn since_last(&self, now: Duration) -> Option<Duration> {
        self.last_behind_at.map(|at| now.saturating_sub(at))
    }
}

impl HandoffProgress {
    fn update(&mut self, missed: MissedWrites, now: Duration) {
        self.missed = missed;

        if missed.is_down {
            self.down_at = Some(now);
        }

        // Hints pile up while the replica is down, so progress is measured from the moment it returns.
        if missed.is_down || missed.hints < self.fewest_hints {
            self.fewest_hints = missed.hints;
            self.progressed_at = now;
        }
    }

    fn backlog(&self, node: NodeId, now: Duration) -> Option<Backlog> {
        let MissedWrites { hints, bytes, age, is_down } = self.missed;

        if is_down {
            return None;
        }

        // Writes that were missed during an outage are not ordinary lag, however short the outage was. The oldest one
        // is from the outage if `now - age <= down_at`. For example, at 100 s a write of age 3 s was made at 97 s, so
        // it counts if the replica was still down at 98 s.
        let is_from_outage = self.down_at.is_some_and(|down_at| down_at + age >= now);
        if age < BEHIND_AFTER && !is_from_outage {
            return None;
        }

        let is_catching_up = now < self.progressed_at + PROGRESS_WITHIN;
        Some(Backlog { node, hints, hint_bytes: bytes, unrepaired: 0, age, is_catching_up })
    }
}

impl RepairProgress {
    /// The backlog of `node`, which is one of the two nodes of the repair and still lacks `unrepaired` keys.
    fn backlog(&self, node: NodeId, unrepaired: u64, now: Duration) -> Option<Backlog> {
        if unrepaired == 0 || now < self.began_at + REPAIR_NOTICED_AFTER {
            return None;
        }

        let is_catching_up = now < self.progressed_at + PROGRESS_WITHIN;
        Some(Backlog { node, hints: 0, hint_bytes: 0, unrepaired, age: self.unrepaired.age, is_catching_up })
    }
}

#[cfg(test)]
mod tests;
