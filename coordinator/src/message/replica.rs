//! Replies of a replica to requests from coordinators.

use rondo_storage::engine::EngineError;
use rondo_storage::store::{StoreError, Stored};
use rondo_storage::versions::{ConcurrentDots, Object};

use super::register::RegisterReply;
use super::{Refusal, ReplicaReply, ReplicaValue, Want};
use crate::answer::Failure;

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

    /// Whether a leader or judge may have failed a request for lack of time. What follows depends on the [pace](crate::pace).
    pub fn is_setback(&self) -> bool {
        match self {
            Self::Refused(refusal) => *refusal == Refusal::Expired,
            Self::Forwarded(Err(failure)) | Self::Register(RegisterReply::Answered(Err(failure))) => {
                matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. })
            }
            _ => false,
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
