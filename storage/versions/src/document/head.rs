//! Defines and encodes *heads*. A document is stored as entries, such as the value of one field. A head is the entry
//! that stands for a whole write, and carries the document's TTL.
//!
//! Every write leaves one head. It replaces the heads that its coordinator held of the current document, so a document
//! has several heads only after concurrent writes, or while it keeps an expired predecessor.
//!
//! A key can expire and be written again. The writes from one creation to the next expiry are a *life*. Each head
//! says when its life began and when it expires (the [`LifeSpan`]), and which writes belong to it (the [`Lineage`]).
//! `life.rs` combines the heads into the life that readers get.
//!
//! A write that sets a TTL also leaves a *TTL mark*, an entry that keeps this TTL in force until another write removes
//! it. A write that leaves the TTL alone repeats it in its head, with the time when it was set. So a patch does not
//! undo a concurrent renewal, which was set later. A head that repeats a TTL whose mark is gone is an *orphan*.
//!
//! A *counter* here is the number in a dot, which is close to the time of the write in µs.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};
use crate::wire::{self, Reader, Sink};
use crate::{CausalContext, Dot, EnvelopeError, Receipts};

/// The initial capacity of the buffer for an encoded head.
const USUAL_BYTES: usize = 160;

/// The time from the creation of a document to its expiry. Times are in µs since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LifeSpan {
    pub(super) born_us: u64,
    /// The counter of the write that has created the document.
    pub(super) since: u64,
    /// When the expiry was set. A patch or an increment that creates the document repeats the time of the previous
    /// setting instead. Its coordinator may not have known that the document exists, and its TTL must then lose against
    /// the existing one.
    pub(super) set_at: u64,
    /// 0 means never.
    pub(super) expires_us: u64,
    /// The counter of the [`Kind::TtlMark`] that keeps this expiry in force, or 0.
    pub(super) ttl_mark: u64,
}

impl LifeSpan {
    pub(super) fn has_ended(&self, now_us: u64) -> bool {
        self.expires_us != 0 && self.expires_us <= now_us
    }
}

/// A decoded entry of [`Kind::Head`] or [`Kind::Deletion`].
#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) dot: Dot,
    pub(super) is_deletion: bool,
    pub(super) modified_us: u64,
    /// The id of the request, which all of its attempts share.
    pub(super) write_id: u64,
    pub(super) span: LifeSpan,
    /// Whether a concurrent write has replaced or deleted the TTL that this head repeats. It is derived, not stored.
    pub(super) is_orphan: bool,
    /// `None` before cluster version 8.
    pub(super) lineage: Option<Lineage>,
}

/// What a write builds on.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    /// The writes of its life, including itself.
    pub(super) writes: CausalContext,
    /// The counter of the previous write by the same storage instance in `writes`, or 0. Writes that another replica
    /// has carried out too are skipped.
    pub(super) previous: u64,
    /// The expiry that the write would have set if it had created the document. It applies if the head becomes an
    /// orphan.
    pub(super) own_expires_us: u64,
    /// All replicas had seen every TTL that was set before this time
    /// ([`agreed_us`](super::ReplicaAssumptions::agreed_us)).
    pub(super) agreed_us: u64,
}

/// Converts the dot of a head to the dot of its write's other entries. In every write with a lineage, the two dots are
/// consecutive.
pub(super) fn fields_dot(head: Dot) -> Dot {
    Dot { counter: head.counter.saturating_sub(1), ..head }
}

impl Head {
    pub(super) fn read(entry: Entry<'_>) -> Result<Self, EnvelopeError> {
        let mut reader = Reader::new(entry.data);
        let [modified_us, write_id, since, set_at, expires_us] = five_numbers(&mut reader)?;
        let mut span = LifeSpan { born_us: since.min(modified_us), since, set_at, expires_us, ttl_mark: 0 };

        // A head from before cluster version 8 ends here.
        let mut lineage = None;
        if reader.remaining() > 0 {
            let [born_us, ttl_mark, previous, own_expires_us, agreed_us] = five_numbers(&mut reader)?;
            let writes = wire::read_context(&mut reader)?;
            span.born_us = born_us;
            span.ttl_mark = ttl_mark;
            lineage = Some(Lineage { writes, previous, own_expires_us, agreed_us });
        }
        reader.end()?;

        let is_deletion = entry.kind == Kind::Deletion;
        Ok(Self { dot: entry.dot, is_deletion, modified_us, write_id, span, is_orphan: false, lineage })
    }

    /// Encodes the data of the head's entry.
    pub(super) fn data(&self) -> Vec<u8> {
        let LifeSpan { born_us, since, set_at, expires_us, ttl_mark } = self.span;
        let mut data = Vec::with_capacity(USUAL_BYTES);
        for number in [self.modified_us, self.write_id, since, set_at, expires_us] {
            data.put_varint(number);
        }

        if let Some(Lineage { writes, previous, own_expires_us, agreed_us }) = &self.lineage {
            for number in [born_us, ttl_mark, *previous, *own_expires_us, *agreed_us] {
                data.put_varint(number);
            }
            writes.encode_into(&mut data);
        }
        data
    }

    /// The time of the write. A slow clock does not put it before the creation of its document.
    pub(super) fn written_us(&self) -> u64 {
        self.modified_us.max(self.span.born_us)
    }

    /// Makes the write count as one that has created the document, because the TTL that it repeats is no longer in
    /// force.
    pub(super) fn orphan(&mut self) {
        let born_us = self.written_us();
        let since = fields_dot(self.dot).counter;
        let expires_us = self.lineage.as_ref().map_or(0, |lineage| lineage.own_expires_us);

        self.span = LifeSpan { born_us, since, expires_us, ..LifeSpan::default() };
        self.is_orphan = true;
    }

    /// Of concurrent heads, the one with the highest precedence decides the expiry. The expiry that was set last wins.
    /// In a tie, an orphan loses, and then the earlier creation wins.
    pub(super) fn precedence(&self) -> impl Ord + use<> {
        (self.span.set_at, !self.is_orphan, Reverse(self.span.since), self.span.expires_us, self.span.ttl_mark)
    }

    /// Whether the write with this dot belongs to the head's life.
    pub(super) fn claims(&self, dot: Dot) -> bool {
        match &self.lineage {
            Some(lineage) => lineage.writes.contains(dot),
            None => dot.counter >= self.span.since,
        }
    }

    /// Whether the lineages of the two heads have a write in common.
    pub(super) fn shares_writes_with(&self, other: &Self) -> bool {
        let (Some(own), Some(other)) = (&self.lineage, &other.lineage) else { return false };
        !own.writes.shared_with(&other.writes).is_empty()
    }

    /// Whether `is_known` holds for all earlier requests that the head's storage instance has carried out in this life.
    ///
    /// `is_known` gets the dot of a head, and typically tests whether a client has seen it. If a request was carried
    /// out more than once, any of its attempts counts.
    pub(super) fn are_earlier_requests_known(&self, receipts: &Receipts, is_known: impl Fn(Dot) -> bool) -> bool {
        let Some(Lineage { previous, writes, .. }) = &self.lineage else { return false };
        if *previous != 0 && !is_known(Dot { counter: *previous, ..self.dot }) {
            return false;
        }

        // `previous` skips the requests that have duplicate attempts, so those are looked up in the receipts.
        let is_skipped = |dot: Dot| dot.actor == self.dot.actor && dot.counter > *previous && writes.contains(dot);
        let mut skipped =
            receipts.duplicates().filter(|attempts| attempts.iter().any(|attempt| is_skipped(attempt.dot)));
        skipped.all(|attempts| attempts.iter().any(|attempt| is_known(attempt.dot)))
    }

    /// Whether the head's request was carried out more than once.
    pub(super) fn has_duplicate(&self, receipts: &Receipts) -> bool {
        receipts.duplicates().any(|attempts| attempts[0].id == self.write_id)
    }
}

fn five_numbers(reader: &mut Reader<'_>) -> Result<[u64; 5], EnvelopeError> {
    Ok([reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?])
}
