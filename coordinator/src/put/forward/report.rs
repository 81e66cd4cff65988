//! Interprets the reply to a forwarded write.
//!
//! The forwarding node has to know two things: whether the node that it asked may have stored the write, and whether
//! another node could do better. This file reduces the many possible replies and errors to the few cases that
//! `attempts.rs` decides on.

use rondo_ring::Epoch;

use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::forwarder::ForwardingFailure;
use crate::message::{Refusal, ReplicaError, ReplicaReply};

/// What a node did after it was asked to coordinate the write.
#[derive(Debug)]
pub(super) enum ForwardReport {
    /// It has carried the write out.
    Written(WriteAnswer),
    /// It has not begun, for a reason of its own. Another node may do better.
    Declined(DeclineReason),
    /// It has rejected the request, for example because its condition failed, and has written nothing. Every other
    /// replica would do the same.
    Rejected(Failure),
    /// It has begun, and has not reached W. So it may have the write, whatever another replica reports later.
    Failed(Failure),
    /// There is no valid reply, so the node may or may not have stored the write.
    Unknown,
}

/// Why a node has not begun the write.
#[derive(Debug)]
pub(super) enum DeclineReason {
    /// The request has arrived too late. The node may be asked again.
    Expired,
    /// The node does not know yet that it is a replica. It may be asked again.
    NotYetReplica,
    /// Its disk was too slow, or the bucket was fenced. If no other node does better, the write begins again. A bucket
    /// is *fenced* while its requests are paused for a change of its mode or N.
    Stalled,
    /// A failure that the client can act on, if no other node does better.
    Reported(Failure),
    /// It cannot be reached, or its disk is full or damaged. The client learns only that too few replicas are
    /// available.
    Unavailable,
}

impl DeclineReason {
    /// How the node has run out of time, in which case the caller may ask it again. `None` if more time would not have
    /// helped.
    ///
    /// `Expired` means that the request arrived too late. `Unfinished` means that the node did not get its votes, or
    /// that its store was not ready in time.
    pub(super) fn lack_of_time(&self) -> Option<ForwardingFailure> {
        match self {
            Self::Expired => Some(ForwardingFailure::Expired),
            // Asking again would add to its load.
            Self::Reported(Failure::Busy) => None,
            Self::Stalled | Self::Reported(_) => Some(ForwardingFailure::Unfinished),
            Self::NotYetReplica | Self::Unavailable => None,
        }
    }
}

impl ForwardReport {
    /// Classifies a reply. `epoch` is the version of the layout from which this node took the key's replicas.
    pub(super) fn of(result: Result<ReplicaReply, ReplicaError>, epoch: Epoch) -> Self {
        match result {
            Ok(ReplicaReply::Forwarded(Ok(answer))) => Self::Written(answer),
            Ok(ReplicaReply::Forwarded(Err(failure))) => Self::of_failure(failure, epoch),
            Ok(ReplicaReply::Refused(Refusal::Busy)) => Self::Declined(DeclineReason::Reported(Failure::Busy)),
            Ok(ReplicaReply::Refused(Refusal::Expired)) => Self::Declined(DeclineReason::Expired),
            Ok(ReplicaReply::Refused(_)) | Err(ReplicaError::NotSent) => Self::Declined(DeclineReason::Unavailable),
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => Self::Unknown,

            // None of these is a valid reply to a forwarded write.
            Ok(
                ReplicaReply::Merged
                | ReplicaReply::MergedConcurrent(_)
                | ReplicaReply::Value(_)
                | ReplicaReply::Listed(_)
                | ReplicaReply::ValueAndEvaluators { .. }
                | ReplicaReply::MayEvaluate(_)
                | ReplicaReply::Moved(_)
                | ReplicaReply::Register(_),
            ) => Self::Unknown,
        }
    }

    fn of_failure(failure: Failure, epoch: Epoch) -> Self {
        match failure {
            // `Moved` says that the node is not a replica, in a layout that dates from the epoch `since`. If that is
            // before the write's epoch, it is the node that is out of date.
            Failure::Moved(replicas) if replicas.since < epoch => Self::Declined(DeclineReason::NotYetReplica),
            Failure::Moved(_) | Failure::LowDisk => Self::Declined(DeclineReason::Unavailable),
            // The cause may be this one replica's disk or its view of the cluster, so another replica may succeed.
            Failure::Busy | Failure::Unavailable { outcome: Outcome::NotApplied, .. } => {
                Self::Declined(DeclineReason::Reported(failure))
            }
            Failure::TimedOut { outcome: Outcome::NotApplied, .. } => Self::Declined(DeclineReason::Stalled),

            Failure::Unavailable { .. } | Failure::TimedOut { .. } => Self::Failed(failure),

            Failure::TooManySiblings { .. }
            | Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::OutcomeForgotten
            | Failure::Overtaken
            | Failure::Document(_) => Self::Rejected(failure),

            // A write never fails in these ways.
            Failure::ContextNotReached
            | Failure::NotANumber
            | Failure::Locked(_)
            | Failure::IndexBuilding(_)
            | Failure::QueryTooOld
            | Failure::NeedsMemory(_) => Self::Unknown,
        }
    }
}
