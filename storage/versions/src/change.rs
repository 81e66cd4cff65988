//! The input and the results of writes to the store.
//!
//! A write passes through these types in order:
//!
//! 1. The coordinator describes the client's write as a [`Change`]. If it has read other replicas first, the result is
//!    in the change's `ReadFindings`.
//! 2. Its own store applies the change, and returns an [`Updated`], which has the key's new envelope.
//! 3. The other replicas merge that envelope, and their stores return a [`MergeOutcome`].
//!
//! One request can have several *attempts*, because a client or a forwarding node that gets no response tries again.
//! An attempt that is applied leaves a *receipt* in the key's row, by which a later one is recognised. A row keeps only
//! recent receipts. [`Attempt`] has what a replica needs to find the receipt, or to tell that it may have been dropped.

use std::num::NonZeroU64;
use std::sync::Arc;

use bytes::Bytes;
use rondo_simulation::mutant;

use super::{Condition, Expiration};
use crate::document::{Action, Edit};
use crate::{CausalContext, Citations, Conflict, Dot, LinePosition, Metadata, Object, Series};
use rondo_storage_engine::Durability;

/// What a bucket does with writes without a context.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum BlindPut {
    /// The write replaces the versions that the coordinating replica has.
    #[default]
    Overwrite,
    /// The write is concurrent with all other versions.
    Sibling,
}

/// A client's write, for the coordinating replica.
#[derive(Clone, Debug)]
pub struct Change {
    /// The context that the client has seen. `None` for a blind write.
    pub context: Option<CausalContext>,
    /// The bucket's rule for blind writes.
    pub blind: BlindPut,
    /// The bucket's conflict policy. With last writer wins, the write replaces everything that the coordinating replica
    /// has.
    pub conflict: Conflict,
    /// The condition of the write. If it does not hold, nothing is written.
    pub condition: Option<Condition>,
    /// The new value, or `None` for a delete. A blind delete removes all versions of the coordinating replica, whatever
    /// `blind` says.
    pub value: Option<Bytes>,
    /// The metadata of the value. The store sets `modified_us` and `expires_us`.
    pub metadata: Metadata,
    /// The TTL of the value. `None` if it never expires. A tombstone never expires.
    pub ttl: Option<Expiration>,
    /// The maximum number of siblings. A write that would exceed it and add a sibling is refused.
    pub siblings_max: u16,
    /// What the write does to a document, or to the JSON in a register. `value` then is the text of the request.
    pub edit: Option<Box<Edit>>,
    /// Rare: further versions that the write stores in the same step, as siblings of its own version. A key with
    /// siblings is loaded from a dump in this way.
    ///
    /// Such a write replaces all versions that the replica has or that its context covers. Of each further version,
    /// only the value, the metadata, the TTL, the edit and the fingerprint are used. Only from cluster version 9 on.
    pub further_versions: Option<Box<[Change]>>,
    /// The durability of the write when it is acknowledged.
    pub durability: Durability,
    /// What tells this attempt from others of the same request.
    pub attempt: Attempt,
    /// What the coordinator has read from other replicas. It is only for the local store, and is never sent to another
    /// node.
    pub findings: ReadFindings,
}

/// One attempt of a request. It travels with a forwarded write.
///
/// The default is an ordinary first attempt. `is_extra`, `is_restore` and `guards_ttl` are options of the write, and
/// all other fields serve to recognise retries.
#[derive(Clone, Debug, Default)]
pub struct Attempt {
    /// Whether this is a retry, so that an earlier attempt may have been applied. Only from cluster version 8 on.
    pub is_retry: bool,
    /// Whether the client itself has marked the request as a retry, and not only a node that forwards it.
    pub is_client_retry: bool,
    /// The earliest time at which the first attempt can have begun, in µs since 1970, by the slowest clock among the
    /// members. A register (a linearizable key) also has `asked_us`.
    ///
    /// Say this is 10:05, and the row has no receipt of the request. If the row has dropped only receipts from before
    /// 10:00, it has never applied the request. If it has dropped one from 10:07, it cannot tell.
    pub since_us: u64,
    /// The request's place in a series of writes that its client sends one at a time. Request 8 tells the replica that
    /// the requests up to 7 will not be retried. Only from cluster version 8 on.
    pub series: Option<Series>,
    /// The [citations](Object::citations) that came with the client's context: receipts of the writes that it has seen.
    /// If Bob reads Ann's write and replaces it, his write carries her receipt, so that a late retry of hers does not
    /// bring her value back. Only from cluster version 8 on.
    pub citations: Bytes,
    /// Rare: set when a key is rewritten because its bucket's mode or N changes. It encodes the key's latest requests
    /// with an `Idempotency-Key`, so that their retries are still recognised afterwards.
    pub inherited: Bytes,
    /// A hash of the request's `Idempotency-Key` and content, which tells a retry from another request with the same
    /// id. Only from cluster version 9 on.
    pub fingerprint: Option<NonZeroU64>,
    /// The position of the request, if it is a line of a batch. Only from cluster version 9 on.
    pub position: Option<LinePosition>,
    /// Whether this is a line (one operation) of a batch that runs beyond the batch's usual concurrency. That is
    /// allowed only for small values. If a node would need memory for a large one, it refuses the line as busy, and the
    /// batch sends the line again without this flag. Only from cluster version 9 on.
    pub is_extra: bool,
    /// Whether an operator restores the key. The node's own limit on the size of siblings is then four times as high.
    /// Only from cluster version 11 on.
    pub is_restore: bool,
    /// For a register: whether the write is refused if the present value has a TTL. Only from cluster version 11 on.
    pub guards_ttl: bool,
    /// The counterpart of `since_us` for a register, in µs since 1970: when the node that received the client's request
    /// began it, by the fastest clock in the cluster.
    ///
    /// All attempts by that node carry the same time, and their receipts are never dated earlier. So if the row has
    /// dropped only receipts from before this time, it has forgotten none of them. 0 if it is not known, as before
    /// cluster version 9.
    pub asked_us: u64,
}

/// What the coordinator has found out before it asks its store to write.
///
/// Most writes read no other replica first. A conditional write does, and so does a retry that has to look for the
/// receipt of an earlier attempt. With N=3:
///
/// | the write | `learnt` | `is_weak` |
/// |---|---|---|
/// | has W=2, and has read nothing (the usual case) | `None` | false |
/// | has W=1, and has read nothing | `None` | true |
/// | is a retry that has read a majority, with any W | `Some` | false |
#[derive(Clone, Debug, Default)]
pub struct ReadFindings {
    /// The merge of what other replicas hold, as far as they have told the coordinator.
    pub learnt: Option<Arc<Object>>,
    /// Whether the write's W is less than a strict majority, and it goes on without having read a majority. It may then
    /// miss the receipt of an earlier attempt.
    pub is_weak: bool,
    /// Whether the replicas that were read are a majority of one site only.
    pub is_local: bool,
    /// Whether the coordinator will read no more, so that the store must decide with `learnt`. If false, the store can
    /// refuse with the error `Behind`. The coordinator then reads the other replicas, and calls again with true.
    pub is_final: bool,
    /// Rare: the dot that a blind write got the first time, if this is its second round. A second round is needed if
    /// another replica has acknowledged the write, but has reported a version that the write failed to replace.
    pub first_round: Option<Dot>,
}

impl Change {
    /// The id under which the write leaves a receipt. `None` if the request has no id.
    pub fn request_id(&self) -> Option<u64> {
        let id = self.metadata.write_id;
        if id == 0 { None } else { Some(id) }
    }

    /// Whether this attempt may be applied even if the row has a receipt with its id.
    ///
    /// That holds for a renewal that has an `Idempotency-Key` and is not marked as a retry. Earlier releases ignored
    /// that header in a renewal, so a script may send the same value with all its renewals, and each must still extend
    /// the TTL.
    pub fn may_renew_again(&self) -> bool {
        let renews_document = self.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Refresh));
        let is_renewal = renews_document || self.renews();
        is_renewal && Metadata::is_chosen_by_client(self.metadata.write_id) && !self.attempt.is_retry
    }

    /// Whether the write only gives a plain value a new TTL. Such a renewal is expressed as a condition, whereas that
    /// of a document is the edit `Action::Refresh`.
    pub fn renews(&self) -> bool {
        if mutant("renews as a new version") {
            return false;
        }
        matches!(self.condition, Some(Condition::Renewing(_)))
    }

    /// Whether the write has to read the JSON of the stored value.
    pub fn reads_json(&self) -> bool {
        self.edit.is_some() || matches!(self.condition, Some(Condition::Fields(_)))
    }

    /// The size of the values that the write stores, in bytes.
    pub fn value_bytes(&self) -> usize {
        let all = self.further_versions.iter().flatten().chain([self]);
        all.filter_map(|change| change.value.as_ref()).map(Bytes::len).sum()
    }

    /// Converts each of the `further_versions` to a `Change` of its own, with this write's `attempt` and `findings`.
    pub(crate) fn further_writes(&self) -> impl Iterator<Item = Self> {
        self.further_versions.iter().flatten().map(|version| Self {
            attempt: Attempt { fingerprint: version.attempt.fingerprint, ..self.attempt.clone() },
            findings: self.findings.clone(),
            ..version.clone()
        })
    }

    /// The TTL of the version that the write makes. A tombstone has none.
    pub(crate) fn expiration(&self) -> Option<Expiration> {
        if self.value.is_some() { self.ttl } else { None }
    }

    /// Like `has_read_replicas`, but false if the read reached a majority of only one site. If true, the store has all
    /// that a quorum of the replicas held when the attempt began.
    pub(crate) fn knows_quorum(&self) -> bool {
        self.has_read_replicas() && !self.findings.is_local
    }

    /// Whether the coordinator has read the write's quorum first. A conditional write always has.
    pub(crate) fn has_read_replicas(&self) -> bool {
        self.condition.is_some() || self.findings.learnt.is_some()
    }
}

/// The result of a [`Change`]. The write is queued, and the next read-modify-write sees it. It is durable when the
/// caller's `done` callback reports success.
#[derive(Clone, Debug)]
pub struct Updated {
    /// The envelope to send to the other replicas.
    pub object: Bytes,
    /// The dot of the write.
    pub dot: Dot,
    /// The context for the response. It covers no sibling that the client has not seen (V6).
    pub context: CausalContext,
    /// The number of versions that a reader gets after the write, including this one but no tombstones or expired
    /// versions.
    pub siblings: usize,
    /// The time of the write, in µs since 1970.
    pub modified_us: u64,
    /// The time when the version expires, in µs since 1970. 0 means never.
    pub expires_us: u64,
    /// The number of hints stored here for other replicas. They are as durable as the write itself.
    pub hinted: u8,
    /// Whether the object is a document that [has counters](Object::has_counters).
    pub has_counters: bool,
    /// The receipts that the context in the response must cite, so that the client's next write also replaces late
    /// retries of these requests (V14).
    pub citations: Citations,
    /// Whether the request had been applied already, so that this repeats the response to that attempt. The store
    /// cannot tell whether the client or a forwarding node has made that attempt.
    pub is_replayed: bool,
    /// An optimisation: the digest of the row that the write has replaced. A replica whose row has that digest can take
    /// the new receipts without comparing them with its own. `None` unless the new row [includes the old
    /// receipts](crate::row::AppliedWrite::includes_old_receipts).
    pub base: Option<u64>,
}

impl Updated {
    /// Makes the write replace these versions too.
    pub fn cover(&mut self, versions: &CausalContext) {
        let mut object = Object::decode_verified(&self.object).expect("invariant: the store has encoded it");
        object.cover(versions);
        self.object = object.encode();
        self.context.join(versions);
    }
}

/// The result of a replica's write. `done` is the callback that the caller has passed to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeOutcome {
    /// The write is queued, and `done` will be called.
    Queued,
    /// An earlier write that is still queued already includes this one. `done` will be called when that write is
    /// durable.
    Pending,
    /// The stored row already includes this write and is durable, and `done` was called.
    Unchanged,
}
