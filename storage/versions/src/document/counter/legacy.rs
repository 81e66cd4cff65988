//! Receipts among the entries of a document. They are written only before cluster version 8, and count until they are forgotten.
//!
//! An increment with an `Idempotency-Key` leaves one. If two instances have carried out the same request, one of the receipts is
//! void, and its amount does not count. Release 0.2 also left one where an instance took over the tally of another.

use rondo_simulation::mutant;

use super::{Counter, Run, Tally};
use crate::Metadata;
use crate::document::draft::Draft;
use crate::document::entries::{Entry, Kind};
use crate::document::{Author, DocumentError};
use crate::wire::from_zigzag;

/// A receipt stays for this time in µs, and until every replica has seen it.
const RECEIPT_US: u64 = 300_000_000;
/// The most receipts of one instance at one path. Beyond it, the oldest go early.
pub(super) const RECEIPTS_MAX: usize = 256;
/// The same while they are recent, or while a replica misses writes, so that it may have carried out the same requests.
const RECEIPTS_NEEDED_MAX: usize = 4_096;
/// A client repeats a request within this time in µs, after two attempts that got no answer.
const RECENT_US: u64 = 15_000_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt<'a> {
    entry: Entry<'a>,
    id: u64,
    amount: i64,
    /// The run in whose tally the amount still is.
    counted_in: Option<Run>,
    /// Whether the request counts elsewhere, or was removed.
    is_void: bool,
    /// Whether a receipt with this id is void. All of them stay until the amount of that one is taken.
    is_disputed: bool,
}

impl<'a> Counter<'a> {
    pub(super) fn read_receipts(&mut self, entries: impl Iterator<Item = Entry<'a>>) {
        let mut receipts: Vec<_> = entries.map(|entry| self.receipt(entry)).collect();
        receipts.sort_unstable_by_key(|receipt| (receipt.id, receipt.counted_in.is_some(), receipt.entry.rank()));
        let removed: Vec<u64> = self.taken.iter().map(|taken| taken.run.id()).collect();
        for same in receipts.chunk_by_mut(|one, other| one.id == other.id) {
            let valid = usize::from(!removed.contains(&same[0].id));
            same[valid..].iter_mut().for_each(|receipt| receipt.is_void = receipt.counted_in.is_some());
            let is_disputed = same.iter().any(|receipt| receipt.is_void);
            same.iter_mut().for_each(|receipt| receipt.is_disputed = is_disputed);
        }
        self.receipts = receipts;
    }

    fn receipt(&self, entry: Entry<'a>) -> Receipt<'a> {
        let ([id, amount], counter) = (entry.numbers(), entry.dot.counter);
        let has_it = |tally: &&Tally<'_>| {
            let is_in_run =
                tally.run.actor == entry.dot.actor && (tally.run.origin..=tally.entry.dot.counter).contains(&counter);
            let is_taken = || counter <= self.taken_of(tally.run).0;
            is_in_run && !is_taken()
        };
        let counted_in = self.tallies.iter().find(has_it).map(|tally| tally.run);
        Receipt { entry, id, amount: from_zigzag(amount), counted_in, is_void: false, is_disputed: false }
    }

    pub(super) fn has_receipt(&self, id: u64) -> bool {
        self.receipts.binary_search_by_key(&id, |receipt| receipt.id).is_ok()
    }

    /// The amounts of the void receipts in a run.
    pub(super) fn void_receipts(&self, run: Run) -> impl Iterator<Item = i64> {
        self.receipts.iter().filter(move |it| it.is_void && it.counted_in == Some(run)).map(|receipt| receipt.amount)
    }

    /// Whether an instance has taken over this run in vain.
    pub(super) fn has_void_takeover(&self, run: Run) -> bool {
        self.receipts.iter().any(|receipt| receipt.is_void && receipt.id == run.id())
    }
}

impl Author<'_> {
    fn may_forget(&self, receipt: &Receipt<'_>) -> bool {
        let is_old = receipt.entry.dot.counter.saturating_add(RECEIPT_US) < self.now_us;
        is_old && self.is_stable(&receipt.entry) || mutant("forgets receipts at once")
    }
}

impl<'a> Draft<'a> {
    /// Whether the increment with this id was carried out before.
    pub(in crate::document) fn has_receipt(&self, id: u64) -> Result<bool, DocumentError> {
        let ids = self.held.iter().filter(|entry| entry.kind == Kind::Receipt).map(|entry| entry.numbers::<1>()[0]);
        match ids.filter(|other| Metadata::is_same_request(id, *other)).min_by_key(|other| *other != id) {
            Some(other) if other != id => Err(DocumentError::KeyReused),
            found => Ok(found.is_some()),
        }
    }

    /// Removes the author's void receipts once they are old, and its oldest ones if it has too many. The amounts of void ones
    /// count as taken from then on.
    pub(super) fn shed_receipts(&mut self, path: &[u8], counter: &Counter<'a>, run: Option<Run>) {
        let author = self.author;
        let mut own: Vec<_> = counter.receipts.iter().filter(|it| it.entry.dot.actor == author.dot.actor).collect();
        // One more than an increment adds: after a partition, the receipts of both sides must have time to meet.
        let count = own.len() + 1;
        let beyond = |most: usize| count.saturating_sub(most).min(2);
        let excess = |it: &Receipt<'_>| {
            let is_recent = it.entry.dot.counter.saturating_add(RECENT_US) >= author.now_us;
            beyond(if author.is_apart || is_recent { RECEIPTS_NEEDED_MAX } else { RECEIPTS_MAX })
        };
        own.retain(|it| !it.is_disputed || it.is_void && it.counted_in == run);
        // The receipt of a takeover stands for a whole tally, so it never goes early.
        own.retain(|it| Metadata::is_chosen_by_client(it.id) || author.may_forget(it));
        own.sort_unstable_by_key(|receipt| receipt.entry.dot);
        let is_due = |(place, it): &(usize, &Receipt<'_>)| *place < excess(it) || it.is_void && author.may_forget(it);
        let mut void = 0_i64;
        for (_, receipt) in own.into_iter().enumerate().filter(is_due) {
            void = void.wrapping_add(if receipt.is_void { receipt.amount } else { 0 });
            self.discard(&receipt.entry);
        }
        if let Some(run) = run.filter(|_| void != 0) {
            let (upto, total) = counter.taken_of(run);
            self.note_taken(path, counter, run, upto, total.wrapping_add(void));
        }
    }

    pub(super) fn forget_receipts(&mut self, counter: &Counter<'a>) {
        let author = self.author;
        let forgotten = counter.receipts.iter().filter(|receipt| !receipt.is_disputed && author.may_forget(receipt));
        forgotten.for_each(|receipt| self.discard(&receipt.entry));
    }
}
