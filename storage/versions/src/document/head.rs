//! Heads. Every write leaves one, which replaces those that its coordinator held of the document's present life.
//!
//! A head repeats the TTL and says when that was set. So a patch does not undo a concurrent refresh. And a refresh
//! writes no field, so it does not undo a delete.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};
use crate::wire::{self, Reader, Sink};
use crate::{CausalContext, Dot, EnvelopeError, Receipts};

/// The time from the creation of a document to its expiry. Times are in µs since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) born_us: u64,
    /// The counter of the write that has created the document.
    pub(super) since: u64,
    /// When the expiry was set. One that only came with the creation has the time of the setting before it: the coordinator may
    /// not have known that the document exists.
    pub(super) set_at: u64,
    /// 0 means never.
    pub(super) expires_us: u64,
    /// The counter of the [`Kind::TtlMark`] that keeps this expiry in force, or 0.
    pub(super) ttl_mark: u64,
}

impl Span {
    pub(super) fn has_ended(&self, now_us: u64) -> bool {
        (1..=now_us).contains(&self.expires_us)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Head {
    pub(super) dot: Dot,
    pub(super) is_deletion: bool,
    pub(super) modified_us: u64,
    /// See [`Metadata::write_id`](crate::Metadata::write_id).
    pub(super) write_id: u64,
    pub(super) span: Span,
    /// Whether a concurrent write has replaced or deleted the TTL that this one has repeated. It is not stored.
    pub(super) is_orphan: bool,
    /// `None` before cluster version 8.
    pub(super) lineage: Option<Lineage>,
}

/// What a write builds on.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    /// The writes of its life, including itself.
    pub(super) writes: CausalContext,
    /// The counter of its instance's previous write among them, or 0. Writes that have a duplicate are passed over.
    pub(super) previous: u64,
    /// The expiry that it would have set if it had created the document.
    pub(super) own_expires_us: u64,
    /// See [`Footing::agreed_us`](super::Footing::agreed_us).
    pub(super) agreed_us: u64,
}

/// The dot of the other entries of the write with this head. That holds for every write with a lineage.
pub(super) fn fields_dot(head: Dot) -> Dot {
    Dot { counter: head.counter.saturating_sub(1), ..head }
}

impl Head {
    pub(super) fn read(entry: Entry<'_>) -> Result<Self, EnvelopeError> {
        let mut reader = Reader::new(entry.data);
        let [modified_us, write_id, since, set_at, expires_us] = five_numbers(&mut reader)?;
        let (mut span, mut lineage) =
            (Span { born_us: since.min(modified_us), since, set_at, expires_us, ttl_mark: 0 }, None);
        if reader.remaining() > 0 {
            let [born_us, ttl_mark, previous, own_expires_us, agreed_us] = five_numbers(&mut reader)?;
            span = Span { born_us, ttl_mark, ..span };
            lineage = Some(Lineage { writes: wire::read_context(&mut reader)?, previous, own_expires_us, agreed_us });
        }
        reader.end()?;
        let is_deletion = entry.kind == Kind::Deletion;
        Ok(Self { dot: entry.dot, is_deletion, modified_us, write_id, span, is_orphan: false, lineage })
    }

    pub(super) fn data(&self) -> Vec<u8> {
        let (Span { born_us, since, set_at, expires_us, ttl_mark }, mut data) = (self.span, Vec::with_capacity(160));
        [self.modified_us, self.write_id, since, set_at, expires_us].into_iter().for_each(|it| data.put_varint(it));
        if let Some(Lineage { writes, previous, own_expires_us, agreed_us }) = &self.lineage {
            [born_us, ttl_mark, *previous, *own_expires_us, *agreed_us].into_iter().for_each(|it| data.put_varint(it));
            writes.encode_into(&mut data);
        }
        data
    }

    /// The time of the write. A slow clock does not put it before the creation of its document.
    pub(super) fn written_us(&self) -> u64 {
        self.modified_us.max(self.span.born_us)
    }

    /// Makes the write count as one that has created the document.
    pub(super) fn orphan(&mut self) {
        let expires_us = self.lineage.as_ref().map_or(0, |lineage| lineage.own_expires_us);
        self.span =
            Span { born_us: self.written_us(), since: fields_dot(self.dot).counter, expires_us, ..Span::default() };
        self.is_orphan = true;
    }

    /// The expiry that was set last counts, or else that of the first creation.
    pub(super) fn precedence(&self) -> impl Ord + use<> {
        (self.span.set_at, !self.is_orphan, Reverse(self.span.since), self.span.expires_us, self.span.ttl_mark)
    }

    /// Whether the write with this dot belongs to the head's life.
    pub(super) fn claims(&self, dot: Dot) -> bool {
        self.lineage.as_ref().map_or(dot.counter >= self.span.since, |lineage| lineage.writes.contains(dot))
    }

    /// Whether the lineages of the two heads have a write in common.
    pub(super) fn shares_writes_with(&self, other: &Self) -> bool {
        let (Some(own), Some(other)) = (&self.lineage, &other.lineage) else { return false };
        !own.writes.shared_with(&other.writes).is_empty()
    }

    /// Whether `knows` holds for all earlier requests that the head's instance has carried out, in one of their attempts.
    pub(super) fn follows(&self, receipts: &Receipts, knows: impl Fn(Dot) -> bool) -> bool {
        let Some(Lineage { previous, writes, .. }) = &self.lineage else { return false };
        let is_passed = |dot: Dot| dot.actor == self.dot.actor && dot.counter > *previous && writes.contains(dot);
        let mut passed = receipts.duplicates().filter(|attempts| attempts.iter().any(|it| is_passed(it.dot)));
        (*previous == 0 || knows(Dot { counter: *previous, ..self.dot }))
            && passed.all(|attempts| attempts.iter().any(|it| knows(it.dot)))
    }

    pub(super) fn has_duplicate(&self, receipts: &Receipts) -> bool {
        receipts.duplicates().any(|attempts| attempts[0].id == self.write_id)
    }
}

fn five_numbers(reader: &mut Reader<'_>) -> Result<[u64; 5], EnvelopeError> {
    Ok([reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?, reader.varint()?])
}
