//! Describes who carries out a write to a document. The coordinating replica passes this to `Object::edit_on`, together
//! with the client's edit.
//!
//! The [`Author`] is the storage instance that carries out the write: its dots, its clock and its client's context. The
//! [`ReplicaAssumptions`] is what the author may assume about the other replicas.
//!
//! A document is stored as *entries*, each a small part of one write, such as the value of one field. Each write takes
//! two dots. The second is for its *head*, the entry that stands for the write as a whole and holds the document's TTL.
//! The first is for all its other entries.

use super::entries::Entry;
use crate::{ActorId, CausalContext, Dot, Metadata};

/// The storage instance that carries out an edit, and what it knows.
#[derive(Clone, Copy, Debug)]
pub struct Author<'a> {
    /// The dot of the new entries.
    pub dot: Dot,
    /// A later dot, for the head. It is separate so that a client's context can cover the write's fields without its
    /// head. A client that has not seen all fields of the document gets such a context, and so cannot remove the head
    /// that those fields still need.
    pub head: Dot,
    /// The dot counter above which the row has every write of this instance. It is 0 on a replica, which keeps all that
    /// it wrote. It can be higher on a fallback, which removes its writes once it has delivered them.
    pub knows_after: u64,
    /// The time in µs since 1970.
    pub now_us: u64,
    /// The expiry time that the write asks for. 0 means never.
    pub expires_us: u64,
    /// The client's context. A client without one counts as having seen everything that the author holds.
    pub seen: Option<&'a CausalContext>,
    /// The id of the write, and the user's metadata.
    pub metadata: &'a Metadata,
    /// The writes that every replica has seen.
    pub stable: &'a CausalContext,
    /// The storage instances that will never write again. Their sums in a counter are final, and can be folded into
    /// one.
    pub gone: &'a [ActorId],
    /// Whether a replica is known to miss writes. A counter then keeps more receipts of its increments, because that
    /// replica may hold another attempt of one.
    pub has_lagging_replica: bool,
}

impl<'a> Author<'a> {
    /// The author of a blind write without a TTL, at the time of its dot.
    pub fn new(dot: Dot, metadata: &'a Metadata, stable: &'a CausalContext) -> Self {
        Self {
            dot,
            head: Dot { counter: dot.counter + 1, ..dot },
            knows_after: 0,
            now_us: dot.counter,
            expires_us: 0,
            seen: None,
            metadata,
            stable,
            gone: &[],
            has_lagging_replica: false,
        }
    }

    /// Whether every replica has seen the entry.
    pub(super) fn is_stable(&self, entry: &Entry<'_>) -> bool {
        self.stable.contains(entry.dot)
    }

    /// Whether the client has seen the write with this dot.
    pub(super) fn has_seen(&self, dot: Dot) -> bool {
        self.seen.is_none_or(|seen| seen.contains(dot))
    }
}

/// What an [`Author`] can rely on in the other replicas. The default is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaAssumptions {
    /// True from cluster version 8 on. A write whose context is too vague for a correct merge is then refused, instead
    /// of applied by a best guess. `Author::head` must also directly follow `Author::dot`, and receipts are kept in the
    /// row instead of among the entries.
    pub is_exact: bool,
    /// Whether the author's copy of the document has everything that a quorum of the replicas held.
    pub has_quorum: bool,
    /// All replicas have seen every TTL that was set before this time, in µs since 1970.
    pub agreed_us: u64,
}
