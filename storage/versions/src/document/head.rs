//! Defines and encodes *heads*, which record when a document expires and which writes belong to it.
//!
//! A document is stored as *entries*, such as the value of one field. Every write also adds one entry for itself, its
//! head, and removes the heads of the current document that its coordinator holds. So a document has one head, unless
//! there were concurrent writes, or an expired document of the same key is still stored.
//!
//! A key can expire and be written again. The writes from one creation to the next expiry are a *life*. Each head
//! says when its life began and when it expires (the [`LifeSpan`]), and which writes belong to it (the [`Lineage`]).
//! `life.rs` combines the heads into the life that readers get.
//!
//! # Concurrent TTLs
//!
//! A patch leaves the TTL alone, so its head *repeats* the TTL that its coordinator holds. That TTL may be outdated on
//! another replica. To detect this, a write that sets a TTL also adds a *TTL mark*, an entry that is removed by the
//! next write which sets a TTL or deletes the document.
//!
//! 1. At 9:00 Ann creates a document, to expire at 10:00. She leaves the mark M.
//! 2. At 9:10 another client renews or deletes the document, which removes M.
//! 3. At 9:20 Bob patches a field, at a replica that has missed step 2. His head says "until 10:00, with the mark M".
//! 4. The replicas merge, and M is gone. That makes Bob's head an *orphan*: it drops the TTL that it has repeated, and
//!    counts as if his write had created the document.
//!
//! After a renewal, the renewed TTL then applies, because an orphan's TTL loses against any that was really set. After
//! a delete, Bob's field survives as a new document, which does not expire at 10:00 with the old one.
//!
//! A *counter* in this file is the number in a dot, such as the 7 of n1:7. It is close to the time of the write in µs,
//! so counters and times can be compared. A head that was written before cluster version 8 has no lineage and no mark.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};
use crate::wire::{self, Reader, Sink};
use crate::{CausalContext, Dot, EnvelopeError, Receipts};

/// The initial capacity of the buffer for an encoded head.
const USUAL_BYTES: usize = 160;

/// The time from the creation of a document to its expiry. Times are in µs since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LifeSpan {
    /// When the document was created. A head from before cluster version 8 does not store this, and `read` estimates
    /// it.
    pub(super) born_us: u64,
    /// The same event as `born_us`, but as the counter of the creating write, to be compared with dots.
    pub(super) since: u64,
    /// When the TTL was set. Of concurrent TTLs, the one with the latest `set_at` wins.
    ///
    /// A patch or an increment that creates the document does not put its own time here. Say the document exists with a
    /// TTL from 9:00, and a patch at 9:20 reaches a replica that has missed it. With a `set_at` of 9:20, the patch
    /// would override that TTL. So it takes the latest `set_at` that its coordinator holds, or 0.
    pub(super) set_at: u64,
    /// When the document expires. 0 means never.
    pub(super) expires_us: u64,
    /// The counter of the [`Kind::TtlMark`] that was written when this TTL was set. 0 if there is no such mark.
    pub(super) ttl_mark: u64,
}

impl LifeSpan {
    pub(super) fn has_ended(&self, now_us: u64) -> bool {
        self.expires_us != 0 && self.expires_us <= now_us
    }
}

/// A decoded entry of [`Kind::Head`], or of [`Kind::Deletion`], which is the head of a write that has left no field.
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

/// The part of a head that was added in cluster version 8. Above all, it lists the writes of the head's life.
#[derive(Clone, Debug)]
pub(super) struct Lineage {
    /// The writes of its life, including itself.
    pub(super) writes: CausalContext,
    /// The counter of the head that the same storage instance wrote before this one in this life, or 0. It skips the
    /// requests that another replica has applied too (see `are_earlier_requests_known`).
    pub(super) previous: u64,
    /// The expiry that the write would have set if it had created the document. It replaces the repeated expiry if the
    /// head becomes an orphan.
    pub(super) own_expires_us: u64,
    /// A time before which every replica had seen all TTLs that were set, as known when this head was written.
    ///
    /// It is the limit for making orphans. Say it is 11:00. A document that expired at 10:00 may have been reaped, with
    /// its TTL mark. A head that expires at 10:00 then lacks its mark without any concurrent renewal or delete, and
    /// stays as it is.
    pub(super) agreed_us: u64,
}

/// Converts the dot of a head to the dot of its write's other entries. From cluster version 8 on, a write takes two
/// consecutive dots: n1:7 for its fields, and n1:8 for its head.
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

    /// Turns this head into an orphan, because its TTL mark is gone. Its life then begins with its own write. `set_at`
    /// becomes 0, so any TTL that a write has really set wins against it.
    pub(super) fn make_orphan(&mut self) {
        let born_us = self.written_us();
        let since = fields_dot(self.dot).counter;
        let expires_us = self.lineage.as_ref().map_or(0, |lineage| lineage.own_expires_us);

        self.span = LifeSpan { born_us, since, expires_us, ..LifeSpan::default() };
        self.is_orphan = true;
    }

    /// Of concurrent heads, the one with the highest precedence decides the expiry. The expiry that was set last wins.
    /// In a tie, an orphan loses, and then the earlier creation wins. The last two fields only make every replica
    /// choose the same head.
    pub(super) fn precedence(&self) -> impl Ord + use<> {
        (self.span.set_at, !self.is_orphan, Reverse(self.span.since), self.span.expires_us, self.span.ttl_mark)
    }

    /// Whether the write with this dot belongs to the head's life. Without a lineage, that is assumed of every write
    /// since the creation of the document.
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

    /// Whether a client has seen all earlier requests that the head's storage instance has applied in this life.
    /// `is_known` tests whether the client has seen the head with a given dot. Without a lineage, the result is false.
    ///
    /// This matters for increments, because each instance stores only the sum of its own. A client may reset that sum
    /// only if it has seen every increment in it.
    ///
    /// Suppose that n1 has applied the requests A, B and C, and that this is the head of C:
    ///
    /// - Usually `previous` names B. A client that has seen B's dot has seen all earlier dots of n1, and so A too.
    /// - Rarely, B was retried, and n2 has applied it too. A client can then know B without n1's dot for it. So
    ///   `previous` names A, and B counts as seen if the dot of either attempt is.
    pub(super) fn are_earlier_requests_known(&self, receipts: &Receipts, is_known: impl Fn(Dot) -> bool) -> bool {
        let Some(Lineage { previous, writes, .. }) = &self.lineage else { return false };
        if *previous != 0 && !is_known(Dot { counter: *previous, ..self.dot }) {
            return false;
        }

        // Find the requests that `previous` has skipped, like B. A *receipt* is the row's record of one attempt, and
        // `duplicates` yields the receipts of each request that was applied more than once.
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
