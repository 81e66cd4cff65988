//! The Paxos messages with which the voters decide the next value of a chain. `T` is the type of the values: a
//! topology, or an edition of the catalogue. Each value names the voters that decide the next one, its *successor*.
//!
//! `Prepare` and `Accept` are the two phases of single-decree Paxos, and `Ask` and `Learn` spread decided values.
//! `Recover` continues the chain after a majority of the voters is lost, if all remaining members, the *survivors*,
//! agree. These types are part of the wire format, so the order of their fields and variants must not change.

use rondo_ring::NodeId;
use serde::{Deserialize, Serialize};

use super::position::{Conflict, Position, RecoveryId};

/// The number of an attempt to decide. The default is lower than every ballot of a proposer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Ballot {
    /// Each attempt has a higher round than all that its proposer has seen.
    pub round: u64,
    /// The proposer. It makes the ballots of two proposers distinct.
    pub node: NodeId,
}

impl Default for Ballot {
    fn default() -> Self {
        Self { round: 0, node: NodeId(0) }
    }
}

/// A request of one node to another. `after` is the position of the value whose successor is being decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecisionRequest<T> {
    /// Asks for the latest value that the receiver knows. The response is `Known`.
    Ask,
    /// Tells the receiver a decided value. The response is `Learnt`, or `Known` with a later value.
    Learn(T),
    /// Phase 1: asks a voter to ignore all lower ballots. The response is `Promised`.
    Prepare {
        /// The position of the value that names the voters.
        after: Position,
        /// The proposer's ballot.
        ballot: Ballot,
    },
    /// Phase 2: asks a voter to accept a value. The response is `Accepted`.
    Accept {
        /// The position of the value that names the voters.
        after: Position,
        /// The proposer's ballot.
        ballot: Ballot,
        /// The value to decide.
        value: T,
    },
    /// Asks a survivor to agree to an operator's recovery (G16). The response is `Accepted`.
    Recover {
        /// The position of the value from which the recovery was computed.
        after: Position,
        /// The new recovery.
        recovery: RecoveryId,
    },
}

/// The response to a [`DecisionRequest`]. It is sent only after the state behind it is durable.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DecisionResponse<T> {
    /// The latest value that the sender knows. It is later than the one that the request was about.
    Known(T),
    /// The sender knows the value that it was told.
    Learnt,
    /// The sender ignores lower ballots from now on. It reports the last value that it has accepted, with its ballot.
    Promised(Option<(Ballot, T)>),
    /// The sender has accepted the value, or agrees to the recovery.
    Accepted,
    /// The sender has already promised this ballot, which is at least as high.
    Outbid(Ballot),
    /// The sender does not know the value that names the voters. It can vote once it has received that value.
    Behind,
    /// The sender does not vote, because it may have been restored from an old disk and have forgotten votes (G14).
    Abstained,
    /// Two competing recoveries exist: the sender's chain continues from another one than the requester's, or the
    /// sender has agreed to another one.
    Conflict(Conflict),
}
