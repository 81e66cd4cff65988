//! Who carries out an edit.

use super::entries::Entry;
use crate::{ActorId, CausalContext, Dot, Metadata};

/// The storage instance that carries out an edit, and what it knows.
#[derive(Clone, Copy, Debug)]
pub struct Author<'a> {
    /// The dot of the new entries.
    pub dot: Dot,
    /// A later dot, for the head. A client that has not seen all fields does not get it, so it cannot remove their head.
    pub head: Dot,
    /// See [`Facts::knows_after`](crate::row::Facts::knows_after).
    pub knows_after: u64,
    /// The time in µs since 1970.
    pub now_us: u64,
    /// The expiry time that the write asks for. 0 means never.
    pub expires_us: u64,
    /// The client's context. Without one, it counts as having seen everything here.
    pub seen: Option<&'a CausalContext>,
    /// The id of the write, and the user's metadata.
    pub metadata: &'a Metadata,
    /// The writes that every replica has seen.
    pub stable: &'a CausalContext,
    /// The instances that write no more.
    pub gone: &'a [ActorId],
    /// Whether a replica is known to miss writes.
    pub is_apart: bool,
}

impl<'a> Author<'a> {
    /// The author of a blind write without a TTL, at the time of its dot.
    pub fn new(dot: Dot, metadata: &'a Metadata, stable: &'a CausalContext) -> Self {
        let (head, now_us) = (Dot { counter: dot.counter + 1, ..dot }, dot.counter);
        Self {
            dot,
            head,
            knows_after: 0,
            now_us,
            expires_us: 0,
            seen: None,
            metadata,
            stable,
            gone: &[],
            is_apart: false,
        }
    }

    pub(super) fn is_stable(&self, entry: &Entry<'_>) -> bool {
        self.stable.contains(entry.dot)
    }

    pub(super) fn has_seen(&self, dot: Dot) -> bool {
        self.seen.is_none_or(|seen| seen.contains(dot))
    }
}

/// What an [`Author`] can rely on in the other replicas. The default is nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Footing {
    /// Whether they have cluster version 8. The author's head must then directly follow its dot, and the row keeps the receipts.
    pub is_exact: bool,
    /// Whether the object has all that a quorum of them held.
    pub has_quorum: bool,
    /// All of them have seen every TTL that was set before this time, in µs since 1970.
    pub agreed_us: u64,
}
