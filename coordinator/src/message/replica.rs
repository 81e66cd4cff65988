//! Replies of a replica to requests from coordinators.

use rondo_ring::{Epoch, NodeId, ReplicationFactor, Token, View};
use rondo_storage::Key;
use rondo_storage::engine::EngineError;
use rondo_storage::store::{StoreError, Stored};
use rondo_storage::versions::{ConcurrentDots, Object};

use crate::Now;
use crate::message::{ForwardedWrite, MovedOwners, Refusal, ReplicaReply, ReplicaValue, Want, ZonedNode};
use crate::put::{Origin, WriteRequest};

impl ReplicaValue {
    /// Creates the reply to a `Read` from what the store holds: the node's own copy, or its hints for other nodes.
    pub fn of(stored: Stored, want: Want) -> Self {
        match (stored, want) {
            (Stored::Missing, _) => Self::Missing,
            (Stored::Unknown(readable), _) => Self::Unknown(readable),
            (Stored::Found(object), Want::Object | Want::Hinted) => Self::Object(object),
            (Stored::Found(object), Want::Digest) => Object::digest(&object).map_or(Self::Unknown(None), Self::Digest),
        }
    }
}

impl ReplicaReply {
    /// Creates the reply to a `Merge`, a `Hint` or a `Deliver` from the result of the store.
    pub fn to_merge(result: Result<(), StoreError>) -> Self {
        match result {
            Ok(()) => Self::Merged,
            Err(StoreError::LowDisk | StoreError::HintsFull | StoreError::Engine(EngineError::DiskFull)) => {
                Self::Refused(Refusal::LowDisk)
            }
            Err(
                StoreError::Engine(EngineError::Busy)
                | StoreError::GivenUp
                | StoreError::Late
                | StoreError::OtherGeneration,
            ) => Self::Refused(Refusal::Busy),
            Err(StoreError::Damaged) => Self::Refused(Refusal::Damaged),
            Err(_) => Self::Refused(Refusal::Storage),
        }
    }

    /// Adds the versions that the store kept beside the merged ones.
    #[must_use]
    pub fn with_concurrent(self, concurrent: ConcurrentDots) -> Self {
        match (self, concurrent) {
            (Self::Merged, Some(kept)) => Self::MergedConcurrent(kept),
            (other, _) => other,
        }
    }
}

impl MovedOwners {
    /// Returns the present owners of the token's partition, for the sender of an operation that was planned with the
    /// epoch `refused`. The list serves buckets of every N.
    pub fn new(view: &View, token: Token, refused: Epoch) -> Self {
        let n = ReplicationFactor::new(ReplicationFactor::MAX).expect("the maximum is allowed");
        let placement = view.placement(token, n);
        let zoned = |&node: &NodeId| ZonedNode { node, zone: view.zone(node).to_owned() };
        Self {
            refused,
            since: placement.since,
            phase: placement.phase,
            read_set: placement.read_set().iter().map(zoned).collect(),
            other_set: placement.other_owners().iter().map(zoned).collect(),
            n: None,
        }
    }

    /// Like [`new`](Self::new), for a key whose bucket may have been resized.
    pub fn of_key(view: &View, key: &Key, refused: Epoch) -> Self {
        let n = view.topology().resized(key.bucket()).map(|n| view.placement(key.token(), n).n);
        Self { n, ..Self::new(view, key.token(), refused) }
    }
}

impl ForwardedWrite {
    /// Turns a forwarded write into the request that this node coordinates. `age` is the time since the write was sent,
    /// as far as this node knows. The deadline is a little before the client's, so that this node's report of a failure
    /// arrives in time.
    ///
    /// # Errors
    /// [`Refusal::Expired`] if it is too late to begin. Nothing was done.
    pub fn into_request(self, age: Now, now: Now) -> Result<WriteRequest, Refusal> {
        const MARGIN_MAX: Now = Now::from_millis(20);
        let within = |ms: u32| Now::from_millis(ms.into()).checked_sub(age).filter(|left| !left.is_zero());
        let (Some(left), Some(alone)) = (within(self.remaining_ms), within(self.start_within_ms)) else {
            return Err(Refusal::Expired);
        };
        let Self { key, change, n, w, quorum, is_first, .. } = self;
        let begin_until = now + alone;
        let origin = Origin::Peer { exclusive_until: if is_first { begin_until } else { Now::ZERO }, begin_until };
        let deadline = now + left - (left / 10).min(MARGIN_MAX);
        Ok(WriteRequest { key, change, n, w, quorum, deadline, origin })
    }
}
