//! Builds a replica's replies from the results of its store, and classifies replies for the node that receives them.

use rondo_storage::engine::EngineError;
use rondo_storage::store::{StoreError, StoredKey};
use rondo_storage::versions::{ConcurrentDots, Object};

use super::register::RegisterReply;
use super::{Refusal, ReplicaReply, ReplicaValue, ReplyContent};
use crate::answer::Failure;

impl ReplicaValue {
    /// Creates the reply to a `Read` from what the store holds: the node's own copy, or its hints for other nodes.
    pub fn of(stored: StoredKey, want: ReplyContent) -> Self {
        let envelope = match stored {
            StoredKey::Found(envelope) => envelope,
            StoredKey::Missing => return Self::Missing,
            // The copy is damaged or may lack writes, so the reply does not count towards R.
            StoredKey::Unknown(readable) => return Self::Unknown(readable),
        };

        match want {
            ReplyContent::Object | ReplyContent::Hinted => Self::Object(envelope),
            ReplyContent::Digest => Object::digest(&envelope).map_or(Self::Unknown(None), Self::Digest),
        }
    }
}

impl ReplicaReply {
    /// Turns the store's result into the reply to a write: a `Merge`, a `Hint` or the `Deliver` of a hint.
    pub fn to_merge(result: Result<(), StoreError>) -> Self {
        let Err(error) = result else { return Self::Merged };

        let refusal = match error {
            StoreError::LowDisk | StoreError::HintsFull | StoreError::Engine(EngineError::DiskFull) => Refusal::LowDisk,
            // Temporary errors: the write queue is full, the caller gave up waiting for the disk (`GivenUp`), the node
            // has yet to copy the partition (`Late`), or the nodes disagree on the bucket's generation.
            StoreError::Engine(EngineError::Busy)
            | StoreError::GivenUp
            | StoreError::Late
            | StoreError::OtherGeneration => Refusal::Busy,
            StoreError::Damaged => Refusal::Damaged,
            _ => Refusal::Storage,
        };
        Self::Refused(refusal)
    }

    /// Whether the node to which a request was forwarded may have failed it for lack of time.
    ///
    /// After such a reply, the sender compares that node's [pace](crate::pace) with the pace of the other replicas, to
    /// tell whether only that node is slow.
    pub fn may_have_timed_out(&self) -> bool {
        match self {
            Self::Refused(refusal) => *refusal == Refusal::Expired,
            Self::Forwarded(Err(failure)) | Self::Register(RegisterReply::Answered(Err(failure))) => {
                matches!(failure, Failure::Unavailable { .. } | Failure::TimedOut { .. })
            }
            _ => false,
        }
    }

    /// Adds to a successful merge the concurrent versions that the store holds and the coordinator has not seen.
    #[must_use]
    pub fn with_concurrent(self, concurrent: ConcurrentDots) -> Self {
        match (self, concurrent) {
            (Self::Merged, Some(kept)) => Self::MergedConcurrent(kept),
            (other, _) => other,
        }
    }
}
