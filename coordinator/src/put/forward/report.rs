//! What the reply to a forwarded write says about the write.

use rondo_ring::Epoch;

use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::forwarder::Setback;
use crate::message::{Refusal, ReplicaError, ReplicaReply};

/// What a node has done that was asked to coordinate the write.
#[derive(Debug)]
pub(super) enum Report {
    /// It has carried the write out.
    Written(WriteAnswer),
    /// It has not begun, for a reason of its own. Another node may do better.
    Declined(Reason),
    /// It has judged the request, and written nothing. Every other replica would say the same.
    Rejected(Failure),
    /// It has begun, and has not reached W. So it may have the write, whatever another replica reports later.
    Failed(Failure),
    /// It may have done anything.
    Unknown,
}

/// Why a node has not begun the write.
#[derive(Debug)]
pub(super) enum Reason {
    /// The request has come too late. It may be asked again.
    Expired,
    /// The node does not know yet that it is a replica. It may be asked again.
    BadMoment,
    /// Its disk was too slow, or the bucket was fenced. If no other node does better, the write begins anew.
    Stalled,
    /// A failure that the client can act on, if no other node does better.
    Told(Failure),
    /// It cannot be reached, or its disk is full or damaged. The client learns only that too few replicas are available.
    Unavailable,
}

impl Reason {
    /// `None` if more time would not have helped.
    pub(super) fn setback(&self) -> Option<Setback> {
        match self {
            Self::Expired => Some(Setback::Expired),
            // Asking again would add to its load.
            Self::Told(Failure::Busy) => None,
            Self::Stalled | Self::Told(_) => Some(Setback::Unfinished),
            Self::BadMoment | Self::Unavailable => None,
        }
    }
}

impl Report {
    /// `epoch` is that of the replicas that are asked.
    pub(super) fn of(result: Result<ReplicaReply, ReplicaError>, epoch: Epoch) -> Self {
        match result {
            Ok(ReplicaReply::Forwarded(Ok(answer))) => Self::Written(answer),
            Ok(ReplicaReply::Forwarded(Err(failure))) => Self::of_failure(failure, epoch),
            Ok(ReplicaReply::Refused(Refusal::Busy)) => Self::Declined(Reason::Told(Failure::Busy)),
            Ok(ReplicaReply::Refused(Refusal::Expired)) => Self::Declined(Reason::Expired),
            Ok(ReplicaReply::Refused(_)) | Err(ReplicaError::NotSent) => Self::Declined(Reason::Unavailable),
            Err(ReplicaError::Lost | ReplicaError::TimedOut) => Self::Unknown,
            // None of these answers a forwarded write.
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
            Failure::Moved(replicas) if replicas.since < epoch => Self::Declined(Reason::BadMoment),
            Failure::Moved(_) | Failure::LowDisk => Self::Declined(Reason::Unavailable),
            // The cause may be that replica's disk or its view, and not the quorum.
            Failure::Busy | Failure::Unavailable { outcome: Outcome::NotApplied, .. } => {
                Self::Declined(Reason::Told(failure))
            }
            Failure::TimedOut { outcome: Outcome::NotApplied, .. } => Self::Declined(Reason::Stalled),
            Failure::Unavailable { .. } | Failure::TimedOut { .. } => Self::Failed(failure),
            Failure::TooManySiblings { .. }
            | Failure::ConditionFailed { .. }
            | Failure::IdempotencyKeyReused
            | Failure::OutcomeForgotten
            | Failure::Overtaken
            | Failure::Document(_) => Self::Rejected(failure),
            // None of these answers a write.
            Failure::ContextNotReached
            | Failure::NotANumber
            | Failure::Locked(_)
            | Failure::IndexBuilding(_)
            | Failure::QueryTooOld
            | Failure::NeedsMemory(_) => Self::Unknown,
        }
    }
}
