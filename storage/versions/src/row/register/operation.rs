//! The requests that the leader of a register evaluates: a client's reads and writes, and the parts of a transaction.
//!
//! A `Change` describes a client's write: its value and metadata, and its condition and context if it has any. Its
//! `edit`, if it has one, changes a part of the register's JSON instead of replacing the value.

use rondo_storage_engine::Durability;

use crate::intent::{IntentStep, Prepare};
use crate::register::Bounds;
use crate::{Change, Condition, Conflict, Metadata};

/// What a client wants from a register.
#[derive(Clone, Debug)]
pub enum Operation {
    /// The present value.
    Read,
    /// Read the present value, and bring all reachable replicas up to date. For anti-entropy.
    Settle,
    /// A write or a delete. Its context, if it has one, must cover the present version.
    Write(Box<Change>),
    /// Add to the number that the register holds, if the sum is within the bounds. The change supplies the metadata,
    /// and its value is not used. If the change has an `edit`, the edit adds to a JSON field instead.
    Add(i64, Bounds, Box<Change>),
    /// A line of a transaction that only has the condition and the context of this change.
    Check(Box<Change>),
    /// Evaluate a line of a transaction, and store the result as an intent. Only from cluster version 9 on.
    Prepare(Box<Prepare>),
    /// Decide, apply or remove an intent. Only from cluster version 9 on.
    Resolve(Box<IntentStep>),
}

impl Operation {
    /// A [`Check`](Self::Check) of this condition. Without one it always holds.
    pub fn check(condition: Option<Condition>) -> Self {
        Self::Check(Box::new(Change {
            context: None,
            blind: Default::default(),
            conflict: Conflict::Siblings,
            condition,
            value: None,
            metadata: Metadata::default(),
            ttl: None,
            siblings_max: 1,
            edit: None,
            further_versions: None,
            durability: Durability::Fsync,
            attempt: Default::default(),
            findings: Default::default(),
        }))
    }

    /// Whether the operation can change the register.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Read | Self::Settle)
    }

    /// Whether the operation needs cluster version 8 or later: it is part of a transaction, is marked as a retry, or
    /// has a series or a fingerprint (a hash of the request that is longer than its id).
    #[inline]
    pub fn needs_version_8(&self) -> bool {
        if matches!(self, Self::Prepare(_) | Self::Resolve(_)) {
            return true;
        }

        let Some(Change { attempt, .. }) = self.change() else { return false };
        attempt.is_retry || attempt.series.is_some() || attempt.fingerprint.is_some()
    }

    /// The change that a client has sent.
    #[inline]
    pub fn change(&self) -> Option<&Change> {
        match self {
            Self::Read | Self::Settle | Self::Resolve(_) => None,
            Self::Write(change) | Self::Add(.., change) | Self::Check(change) => Some(change),
            Self::Prepare(prepare) => prepare.line.change(),
        }
    }

    /// Like [`change`](Self::change), but mutable.
    #[inline]
    pub fn change_mut(&mut self) -> Option<&mut Change> {
        match self {
            Self::Read | Self::Settle | Self::Resolve(_) => None,
            Self::Write(change) | Self::Add(.., change) | Self::Check(change) => Some(change),
            Self::Prepare(prepare) => prepare.line.change_mut(),
        }
    }
}
