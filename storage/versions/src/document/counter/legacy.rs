//! Compatibility code: recognises retried increments by receipts that are stored among a document's entries, as they
//! are before cluster version 8.
//!
//! From that version on, receipts are kept in the row instead, but the old ones count until they are forgotten.
//!
//! An increment with an `Idempotency-Key` leaves a receipt at the path of its counter, so that a retry is recognised.
//! Each storage instance adds its increments to a tally of its own, and the increments in one tally are a *run*. If two
//! instances have carried out the same request, one of the two receipts is *void*, and its amount is subtracted from
//! its tally.
//!
//! Release 0.2 also left a receipt for a *takeover*, in which an instance moved the total of another instance's tally
//! into its own. The id of such a receipt is the id of the run that was taken over.

use rondo_simulation::mutant;

use super::{Counter, RunId, Tally};
use crate::Metadata;
use crate::document::draft::Draft;
use crate::document::entries::{Entry, Kind};
use crate::document::{Author, DocumentError};
use crate::wire::from_zigzag;

/// A receipt stays for this time in µs, and until every replica has seen it.
const RECEIPT_US: u64 = 300_000_000;
/// The most receipts of one instance at one path. Beyond it, the oldest go early.
pub(super) const RECEIPTS_MAX: usize = 256;
/// The higher limit that applies while receipts are recent, or while a replica misses writes and so may have carried
/// out the same requests.
const RECEIPTS_NEEDED_MAX: usize = 4_096;
/// A client retries a request within this time in µs, after two attempts that got no response.
const RECENT_US: u64 = 15_000_000;
/// How many receipts one increment removes early. That is only one more than it adds: after a network partition,
/// duplicates are found only if the receipts of both sides still exist when the copies merge.
const SHED_AT_ONCE_MAX: usize = 2;

/// A decoded entry of [`Kind::Receipt`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt<'a> {
    entry: Entry<'a>,
    id: u64,
    amount: i64,
    /// The run whose tally still includes the amount. `None` if a write has removed the increment.
    counted_in: Option<RunId>,
    /// Whether the amount must not count, because the request counts elsewhere or was removed.
    is_void: bool,
    /// Whether any receipt with this id is void. All receipts with the id stay until `shed_receipts` has recorded the
    /// void amount as removed.
    is_disputed: bool,
}

impl<'a> Counter<'a> {
    /// Decodes the receipts of this counter, and decides which of them are void.
    pub(super) fn read_receipts(&mut self, entries: impl Iterator<Item = Entry<'a>>) {
        // Among the receipts of one request, those that were removed from the counter come first, and then the oldest.
        let mut receipts: Vec<_> = entries.map(|entry| self.decode_receipt(entry)).collect();
        receipts.sort_unstable_by_key(|receipt| (receipt.id, receipt.counted_in.is_some(), receipt.entry.rank()));

        // `taken` has a record for each run of which a reset of the counter has removed increments.
        let removed_runs: Vec<u64> = self.taken.iter().map(|taken| taken.run.id()).collect();
        for attempts in receipts.chunk_by_mut(|one, other| one.id == other.id) {
            // The first attempt is the valid one. But no takeover is valid if a write has removed the run that it took.
            let valid_count = if removed_runs.contains(&attempts[0].id) { 0 } else { 1 };
            for receipt in &mut attempts[valid_count..] {
                receipt.is_void = receipt.counted_in.is_some();
            }

            let is_disputed = attempts.iter().any(|receipt| receipt.is_void);
            for receipt in attempts {
                receipt.is_disputed = is_disputed;
            }
        }
        self.receipts = receipts;
    }

    fn decode_receipt(&self, entry: Entry<'a>) -> Receipt<'a> {
        let [id, amount] = entry.numbers();
        let dot = entry.dot;

        let includes_amount = |tally: &&Tally<'_>| {
            let counters = tally.run.origin..=tally.entry.dot.counter;
            let is_in_run = tally.run.actor == dot.actor && counters.contains(&dot.counter);
            // Resets have removed the run's increments up to the dot counter `upto`.
            is_in_run && dot.counter > self.taken_of(tally.run).upto
        };
        let counted_in = self.tallies.iter().find(includes_amount).map(|tally| tally.run);

        Receipt { entry, id, amount: from_zigzag(amount), counted_in, is_void: false, is_disputed: false }
    }

    pub(super) fn has_receipt(&self, id: u64) -> bool {
        self.receipts.binary_search_by_key(&id, |receipt| receipt.id).is_ok()
    }

    /// The amounts of the void receipts in a run.
    pub(super) fn void_receipts(&self, run: RunId) -> impl Iterator<Item = i64> {
        let void = self.receipts.iter().filter(move |receipt| receipt.is_void && receipt.counted_in == Some(run));
        void.map(|receipt| receipt.amount)
    }

    /// Whether an instance has taken over this run, and that takeover is void.
    pub(super) fn has_void_takeover(&self, run: RunId) -> bool {
        self.receipts.iter().any(|receipt| receipt.is_void && receipt.id == run.id())
    }
}

impl Author<'_> {
    /// Whether the author, which is the instance that writes, may remove this receipt: it is old, and every replica has
    /// seen it.
    fn may_forget(&self, receipt: &Receipt<'_>) -> bool {
        if mutant("forgets receipts at once") {
            return true;
        }
        // A dot's counter is close to the time of its write in µs.
        let is_old = receipt.entry.dot.counter.saturating_add(RECEIPT_US) < self.now_us;
        is_old && self.is_stable(&receipt.entry)
    }

    /// How many receipts the author keeps at one path before this receipt has to go early.
    fn receipts_max(&self, receipt: &Receipt<'_>) -> usize {
        let is_recent = receipt.entry.dot.counter.saturating_add(RECENT_US) >= self.now_us;
        // `is_apart` means that a replica is known to miss writes.
        if self.is_apart || is_recent { RECEIPTS_NEEDED_MAX } else { RECEIPTS_MAX }
    }
}

impl<'a> Draft<'a> {
    /// Whether the increment with this id was carried out before. It is an error if its `Idempotency-Key` was only used
    /// for a different increment.
    pub(in crate::document) fn has_receipt(&self, id: u64) -> Result<bool, DocumentError> {
        // `held` has the document's entries from before this write.
        let mut is_key_used = false;
        for entry in self.held.iter().filter(|entry| entry.kind == Kind::Receipt) {
            let [stored_id] = entry.numbers();
            // An id has bits for the `Idempotency-Key`, and bits for the content. This compares only the former.
            if !Metadata::is_same_request(id, stored_id) {
                continue;
            }
            if stored_id == id {
                return Ok(true);
            }
            is_key_used = true;
        }

        if is_key_used { Err(DocumentError::KeyReused) } else { Ok(false) }
    }

    /// Removes the author's void receipts once they are old, and its oldest receipts if it has too many. An increment
    /// calls this with the `run` that it continues, if any.
    pub(super) fn shed_receipts(&mut self, path: &[u8], counter: &Counter<'a>, run: Option<RunId>) {
        let author = self.author;
        let is_own = |receipt: &&Receipt<'_>| receipt.entry.dot.actor == author.dot.actor;
        let mut candidates: Vec<_> = counter.receipts.iter().filter(is_own).collect();
        let count_with_new = candidates.len() + 1;

        // Of the receipts of a duplicated request, only a void one can go, and only if it is in the author's `run`. Its
        // amount is then subtracted from that run below.
        candidates.retain(|receipt| !receipt.is_disputed || (receipt.is_void && receipt.counted_in == run));
        // The receipt of a takeover stands for a whole tally, so it never goes early.
        candidates.retain(|receipt| Metadata::is_chosen_by_client(receipt.id) || author.may_forget(receipt));
        candidates.sort_unstable_by_key(|receipt| receipt.entry.dot);

        let mut void_amount = 0_i64;
        for (index, receipt) in candidates.into_iter().enumerate() {
            let excess = count_with_new.saturating_sub(author.receipts_max(receipt)).min(SHED_AT_ONCE_MAX);
            let is_due = index < excess || (receipt.is_void && author.may_forget(receipt));
            if !is_due {
                continue;
            }

            if receipt.is_void {
                void_amount = void_amount.wrapping_add(receipt.amount);
            }
            self.discard(&receipt.entry);
        }

        // The amounts of the removed void receipts must still be subtracted, so they are added to the total that resets
        // have taken from the run.
        if let Some(run) = run
            && void_amount != 0
        {
            let taken = counter.taken_of(run);
            self.note_taken(path, counter, run, taken.upto, taken.total.wrapping_add(void_amount));
        }
    }

    /// Removes the undisputed receipts that are old, and that every replica has seen.
    pub(super) fn forget_receipts(&mut self, counter: &Counter<'a>) {
        for receipt in &counter.receipts {
            if !receipt.is_disputed && self.author.may_forget(receipt) {
                self.discard(&receipt.entry);
            }
        }
    }
}
