//! Orders decided values, so that all nodes agree on which of two is the later one.
//!
//! The voters decide topologies, or versions of the catalogue, one after another. Each such sequence is a *chain*.
//!
//! Normally the value with the higher epoch is the later one. But if a cluster loses a majority of its voters, a
//! *recovery* continues the chain without them, and must override anything that they may have decided. So recoveries
//! are counted, and positions are ordered by that count first. Two different recoveries with the same count have no
//! order, which is a [`Conflict`].

use std::cmp::Ordering;
use std::fmt;

use rondo_ring::Epoch;
use serde::{Deserialize, Serialize};

use super::Decided;

/// Identifies a recovery of the cluster by an operator. A cluster that was never recovered has the default one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryId {
    /// The number of recoveries so far. The higher count wins.
    pub count: u32,
    /// A random number. It distinguishes two recoveries with the same count.
    pub random: u64,
}

/// The position of a value in the chain. Gossip carries it, so that a node notices when it lacks a decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The latest recovery in the chain up to this value.
    pub recovery: RecoveryId,
    /// The epoch of the value.
    pub epoch: Epoch,
}

/// Two values exclude each other, so neither of the nodes that know them accepts the other's. This happens if operators
/// recover two halves of one cluster, each without the other. Only a further recovery resolves it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{0} and {1} conflict: keep the nodes of one side, and recover the cluster there")]
pub struct Conflict(pub Position, pub Position);

impl Position {
    /// The position of a node that knows no value. All values are later.
    pub const NONE: Self = Self { recovery: RecoveryId { count: 0, random: 0 }, epoch: Epoch(0) };

    /// Orders two positions by recovery count, then by epoch. Returns an error if they belong to two recoveries with the
    /// same count.
    pub fn compare(self, other: Self) -> Result<Ordering, Conflict> {
        let counts = self.recovery.count.cmp(&other.recovery.count);
        if counts.is_eq() && self.recovery != other.recovery {
            return Err(Conflict(self, other));
        }

        Ok(counts.then(self.epoch.cmp(&other.epoch)))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RecoveryId { count, random } = self.recovery;
        write!(f, "epoch {} of recovery {count} ({random:016x})", self.epoch.0)
    }
}

/// Replaces `known` by `value` if that is the later one, and returns whether it did. Every node applies this rule to
/// every decided value that it hears of, so all end with the same one.
pub fn learn<T: Decided>(known: &mut T, value: T) -> Result<bool, Conflict> {
    let ours = known.position();
    let theirs = value.position();

    match theirs.compare(ours)? {
        Ordering::Greater => {
            *known = value;
            Ok(true)
        }
        Ordering::Equal if *known != value => Err(Conflict(ours, theirs)),
        Ordering::Equal | Ordering::Less => Ok(false),
    }
}
