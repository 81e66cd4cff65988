//! The results with which a coordinator answers a request: [`WriteAnswer`], [`ReadAnswer`] and [`Failure`].
//!
//! The HTTP server turns them into responses. Besides a causal context, a client's context token can carry *citations*:
//! the receipts of recent requests on the key. They come back with the client's next write, so that replicas which
//! missed those requests still recognise their retries (docs/internals/retries.md).
//!
//! A *vote* is a reply that counts towards R. The client's *token* is its `Rondo-Context`, not an access token. A
//! *receipt* is a key's record that it has applied a request. For example, Bob reads Ann's write from the only replica
//! that has it, and overwrites it. His token cites her receipt, so her retry at another replica cannot bring her value
//! back (V14).

use std::time::Duration;

use rondo_storage::versions::document::DocumentError;
use rondo_storage::versions::intent::Lock;
use rondo_storage::versions::{CausalContext, Citations, Dot, ETag, Generation, Object};

use crate::quorum::Quorum;
use crate::replicas::MovedReplicas;

/// The result of a write that has W durable acknowledgements.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteAnswer {
    /// The dot of the write.
    pub dot: Dot,
    /// The causal context for `Rondo-Context`.
    pub context: CausalContext,
    /// The number of versions that a read now shows, this one included.
    pub siblings: u32,
    /// When the coordinator wrote the version, in µs since 1970.
    pub modified_us: u64,
    /// When the version expires, in µs since 1970; 0 if never.
    pub expires_us: u64,
    /// Durable acknowledgements at the time of the answer.
    pub acks: u8,
    /// N of the bucket.
    pub n: u8,
    /// Durable hints for replicas that missed the write, here or on other nodes.
    pub hinted: u8,
    /// True if one of the acknowledgements came from a fallback. Also true if a write with a sloppy quorum may have
    /// left concurrent versions as siblings, which it would have replaced if it had reached enough replicas.
    pub sloppy: bool,
    /// Whether the document [has counters](Object::has_counters).
    pub has_counters: bool,
    /// The receipts that the client's token must cite (V14).
    pub citations: Citations,
    /// The total after an increment.
    pub sum: Option<i64>,
    /// True if this request is the client's retry of one with the same `Idempotency-Key`, and gets the result of that
    /// one. False if the earlier attempt may have been a node's own, after a forward without a reply. Always false
    /// before cluster version 10.
    pub is_replayed: bool,
}

/// The result of a read that has R votes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadAnswer {
    /// The merge of the copies of all replicas that voted. If the key was never written, it has no siblings and an
    /// empty context. It still contains tombstones and expired versions, which are filtered out only when it is shown
    /// to the client (C5).
    ///
    /// It is boxed because the answer passes through many functions, each of which would copy it.
    pub object: Box<Object>,
    /// Votes at the time of the answer.
    pub acks: u8,
    /// N of the bucket.
    pub n: u8,
    /// True if one of the votes came from a fallback.
    pub sloppy: bool,
    /// True if all replicas that voted had the same copy.
    pub is_unanimous: bool,
    /// How long this node's own store took to reply. `None` if it was not asked or has not replied.
    pub store: Option<Duration>,
}

impl ReadAnswer {
    /// Whether a majority of the replicas voted, without the help of fallbacks.
    fn has_majority(&self) -> bool {
        !self.sloppy && self.acks > self.n / 2
    }

    /// The [citations](Object::citations) for the client's token.
    ///
    /// If a majority has these versions, any retry finds their receipts there, so only requests that have already been
    /// retried are cited. Otherwise `weak_citations` adds the latest requests of the last minute.
    pub fn citations(&self, now_us: u64) -> Citations {
        if self.is_unanimous && self.has_majority() {
            self.object.citations()
        } else {
            self.object.weak_citations(now_us)
        }
    }

    /// Removes expired versions from the context, unless a majority of the replicas has voted. That prevents this:
    ///
    /// 1. Ann renews a value's TTL. Replica n1 misses the renewal.
    /// 2. Bob reads only n1, where the value has expired. He sees no value, but his context covers it.
    /// 3. Bob writes with that context, and replaces a live value that he has never seen.
    ///
    /// `seen` is the context that came with the request, and stays covered. After this call the object may only be
    /// shown to the client, and must not be stored or merged.
    pub fn withhold_expired(&mut self, now_us: u64, seen: Option<&CausalContext>) {
        // A majority has seen every acknowledged renewal, and so has the leader of a register (a linearizable key).
        if self.has_majority() || self.object.register().is_some() {
            return;
        }

        let mut context = std::mem::take(&mut self.object.context);
        let expired = self.object.siblings.iter().filter(|version| version.has_expired(now_us));
        for version in expired {
            // Take the version out of the context, with its *duplicates*: the versions that retries of the same request
            // have stored. Then restore what the client had seen before.
            self.object.withhold(version.dot, &mut context);
            if let Some(seen) = seen {
                context.join(seen);
            }
        }
        self.object.context = context;
    }

    /// Handles the rare read that overlaps a change of its bucket's mode, such as from eventual to linearizable.
    ///
    /// Each such change raises the bucket's *generation*, and `generation` is the one with which the read began.
    pub fn in_generation(mut self, generation: Generation) -> Result<Self, Failure> {
        // The object was written in a later mode, so the read has followed the rules of the wrong one.
        if self.object.generation > generation {
            return Err(Failure::Unavailable {
                required: self.acks,
                acked: 0,
                n: self.n,
                outcome: Outcome::NotApplied,
            });
        }

        // A replica that is behind has sent an object from before a change of mode. That object no longer exists.
        if self.object.generation < generation {
            *self.object = Object::default();
        }

        Ok(self)
    }
}

/// Whether a failed write may still have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// No replica took the write, and none will.
    NotApplied,
    /// A replica may have taken the write, so it may appear later.
    Unknown,
}

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Failure {
    /// Too many replicas failed or are known to be down (503).
    Unavailable {
        /// Acknowledgements or votes needed.
        required: u8,
        /// Acknowledgements or votes received.
        acked: u8,
        /// N of the bucket.
        n: u8,
        /// Whether a write may have taken effect. `NotApplied` for a read.
        outcome: Outcome,
    },
    /// The deadline passed before enough replicas answered (504).
    TimedOut {
        /// Acknowledgements or votes needed.
        required: u8,
        /// Acknowledgements or votes received.
        acked: u8,
        /// N of the bucket.
        n: u8,
        /// Whether a write may have taken effect. `NotApplied` for a read.
        outcome: Outcome,
    },
    /// The client's context names a write that no reachable replica has (503).
    ContextNotReached,
    /// The write would leave more siblings than the bucket allows (409). Nothing was written.
    TooManySiblings {
        /// The number of siblings that the write would leave.
        count: u32,
        /// The limit of the bucket.
        max: u16,
        /// The context that resolves the siblings.
        context: CausalContext,
        /// The receipts that the client's token must cite (V14).
        citations: Citations,
    },
    /// The key does not meet the write's condition (412). Nothing was written.
    ConditionFailed {
        /// The ETag of the current versions, or `None` if the key has no value.
        etag: Option<ETag>,
        /// The causal context of the key, deleted versions included.
        context: CausalContext,
        /// The receipts that the client's token must cite (V14).
        citations: Citations,
    },
    /// The client used the same `Idempotency-Key` for an earlier write with another value (422). Nothing was written.
    IdempotencyKeyReused,
    /// The key may have dropped the receipt of an earlier attempt of this request. The request might take effect twice,
    /// so this attempt was not carried out (503).
    OutcomeForgotten,
    /// A later line of the same batch has taken effect on the key (409). Nothing was written.
    Overtaken,
    /// A transaction has locked the key. A client gets this failure only once its deadline has passed (504). Nothing
    /// was written.
    Locked(Box<Lock>),
    /// The value is not a whole number, or the sum would be out of range (409). Nothing was written.
    NotANumber,
    /// The JSON cannot be changed as the request says. Nothing was written.
    Document(DocumentError),
    /// Too few replicas have finished the index that a listing searches (503). The slowest one has built this percentage.
    IndexBuilding(u8),
    /// Too few replicas remember which keys have moved within the index since the query began (503). A key moves when a
    /// write changes its indexed fields.
    QueryTooOld,
    /// The coordinator's disk is nearly full (507). Nothing was written.
    LowDisk,
    /// Too many requests are in flight (429). Nothing was begun.
    Busy,
    /// The key's siblings take this many bytes, which is more than
    /// [the read may hold](crate::get::ReadRequest::siblings_bytes_max). The caller reserves the memory and reads again,
    /// so no client gets this failure.
    NeedsMemory(usize),
    /// This node may not coordinate the write, because the key has these replicas. Nothing was begun. Only a node that
    /// has forwarded the write gets this failure, never a client.
    Moved(Box<MovedReplicas>),
}

impl Failure {
    /// Whether the attempt that has failed in this way may have taken effect.
    pub(crate) fn outcome(&self) -> Outcome {
        match self {
            Self::Unavailable { outcome, .. } | Self::TimedOut { outcome, .. } => *outcome,
            _ => Outcome::NotApplied,
        }
    }
}

// A `Quorum` counts the acknowledgements or votes of one request against the number that it needs.
impl Quorum {
    /// Returns the failure of a request that cannot reach this quorum.
    pub(crate) fn unavailable(&self, outcome: Outcome) -> Failure {
        Failure::Unavailable { required: self.required(), acked: self.acked(), n: self.n(), outcome }
    }

    /// Returns the failure of a request that did not reach this quorum by its deadline.
    pub(crate) fn timed_out(&self, outcome: Outcome) -> Failure {
        Failure::TimedOut { required: self.required(), acked: self.acked(), n: self.n(), outcome }
    }
}
