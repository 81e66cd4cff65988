//! Compatibility code: makes a retried increment count once in documents from before cluster version 8.
//!
//! A document is stored as *entries*, each with a path and a dot. A counter is the sum of its *tallies*. A tally is the
//! entry with the total of one *run*, a sequence of increments by one storage instance. Before version 8, an increment
//! with an `Idempotency-Key` also left a *receipt* entry, with the request's id and its amount. Later versions keep
//! receipts outside the entries, but must still read and remove the old ones.
//!
//! An instance that has the receipt ignores a retry. But the retry may reach one that does not have it:
//!
//! 1. Ann adds 5 at n1, whose tally becomes 5. The response is lost.
//! 2. She retries at n2, which has missed that write. Its tally becomes 5 too.
//! 3. The copies merge, and have two receipts with one id. The later one is *void*: readers subtract its amount, and
//!    get 5 + (5 - 5) = 5. Both receipts are now *disputed*, so the ordinary clean-up (`forget_receipts`) leaves them
//!    alone.
//! 4. Some minutes later, an increment at n2 removes the void receipt (`shed_receipts`). In its place, it records that
//!    5 was *taken* from n2's run, which readers subtract too.
//! 5. The receipt of n1 is no longer disputed, and `forget_receipts` removes it.
//!
//! A *reset* is a write that sets or removes the counter. It records the increments that it has seen as taken, too. If
//! it has removed one attempt of a request, all other attempts are void.

use rondo_simulation::mutant;

use super::{Counter, RunId, Tally};
use crate::Metadata;
use crate::document::draft::Draft;
use crate::document::entries::{Entry, Kind};
use crate::document::{Author, DocumentError};
use crate::wire::from_zigzag;

/// A receipt stays for this time in µs, and until every replica has seen it.
const RECEIPT_US: u64 = 300_000_000;
/// The most receipts of one instance at one path. Beyond it, the oldest are removed before `RECEIPT_US` is over.
pub(super) const RECEIPTS_MAX: usize = 256;
/// The higher limit that applies while receipts are recent, or while a replica misses writes and so may have carried
/// out the same requests.
const RECEIPTS_NEEDED_MAX: usize = 4_096;
/// A receipt is *recent* for this time in µs, which allows for two attempts without a response and then a retry.
const RECENT_US: u64 = 15_000_000;
/// The most receipts that one increment removes for being over the limit.
///
/// An increment also adds one, so an excess shrinks slowly. That is intended. When a network partition ends, the limit
/// drops from `RECEIPTS_NEEDED_MAX` to `RECEIPTS_MAX`, but a duplicate is found only if the receipts of both sides
/// still exist when the copies merge.
const SHED_AT_ONCE_MAX: usize = 2;

/// A decoded entry of [`Kind::Receipt`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Receipt<'a> {
    entry: Entry<'a>,
    id: u64,
    amount: i64,
    /// The run whose tally still includes the amount. `None` if a reset has removed the increment.
    counted_in: Option<RunId>,
    /// Whether readers subtract the amount from that tally, because it must not count, as in step 3 at the top.
    is_void: bool,
    /// Whether any receipt with this id is void. The valid receipt must then stay, because without it the void one
    /// would become the first, and count.
    is_disputed: bool,
}

impl<'a> Counter<'a> {
    /// Decodes the receipts of this counter, and decides which of them are void.
    ///
    /// A receipt usually stands for an increment. Rarely, it stands for a *takeover*, which only release 0.2 made: n2
    /// adds the total of a run of n1 to its own tally, and leaves a receipt with the id of that run. If n3 takes over
    /// the same run, the later of the two receipts is void, just as for a retry.
    pub(super) fn read_receipts(&mut self, entries: impl Iterator<Item = Entry<'a>>) {
        // The receipts with one id are the attempts of one request. Sort them so that the first is the valid one, and
        // all later ones that are still in a tally are void:
        //
        // - Normally the oldest comes first (`rank` orders entries by time).
        // - An attempt that a reset has removed (`counted_in` is `None`) comes before all others. The reset was meant
        //   to remove the request, so no other attempt may count in its place.
        let mut receipts: Vec<_> = entries.map(|entry| self.decode_receipt(entry)).collect();
        receipts.sort_unstable_by_key(|receipt| (receipt.id, receipt.counted_in.is_some(), receipt.entry.rank()));

        // This matters only for takeovers, whose receipts have the id of a run. `self.taken` has the records of what
        // resets have taken from each run.
        let removed_runs: Vec<u64> = self.taken.iter().map(|taken| taken.run.id()).collect();
        for attempts in receipts.chunk_by_mut(|one, other| one.id == other.id) {
            // Normally the first attempt is valid. But if a reset has removed the run, every takeover of that run is
            // void, because it would bring the removed total back.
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

    /// Decodes a receipt, and finds the tally that includes its amount. `read_receipts` sets the two flags.
    fn decode_receipt(&self, entry: Entry<'a>) -> Receipt<'a> {
        let [id, amount] = entry.numbers();
        let dot = entry.dot;

        let includes_amount = |tally: &&Tally<'_>| {
            // A run has the dot counters from its first increment (`origin`) to its latest, whose dot the tally has.
            let counters = tally.run.origin..=tally.entry.dot.counter;
            let is_in_run = tally.run.actor == dot.actor && counters.contains(&dot.counter);
            // Resets have removed the run's increments up to the dot counter `upto`, which is 0 if there was none.
            is_in_run && dot.counter > self.taken_of(tally.run).upto
        };
        let counted_in = self.tallies.iter().find(includes_amount).map(|tally| tally.run);

        Receipt { entry, id, amount: from_zigzag(amount), counted_in, is_void: false, is_disputed: false }
    }

    /// Whether this counter has a receipt with this id. `read_receipts` has sorted them by id.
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

    /// The number of own receipts at one path above which the author may remove this one before it is old.
    fn receipts_max(&self, receipt: &Receipt<'_>) -> usize {
        let is_recent = receipt.entry.dot.counter.saturating_add(RECENT_US) >= self.now_us;
        // `has_lagging_replica` means that a replica is known to miss writes, so it may hold a duplicate of the request.
        if self.has_lagging_replica || is_recent { RECEIPTS_NEEDED_MAX } else { RECEIPTS_MAX }
    }
}

impl<'a> Draft<'a> {
    /// Whether the increment with this id was carried out before, at any path of the document. Fails if there is no
    /// such increment, but a different one has used the same `Idempotency-Key`.
    ///
    /// A `Draft` is a document while one write is being applied to it.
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

    /// Removes receipts of the *author*, the storage instance that makes the present increment. The counter's value
    /// stays the same. Every increment calls this.
    ///
    /// It removes two sorts of receipts, which `forget_receipts` would leave:
    ///
    /// - Void ones that are old and that every replica has seen (step 4 at the top).
    /// - The oldest ones, however young, if the author has more than the limit.
    ///
    /// `run` is the author's run that the increment continues, or `None` if it begins a new one.
    pub(super) fn shed_receipts(&mut self, path: &[u8], counter: &Counter<'a>, run: Option<RunId>) {
        let author = self.author;
        let is_own = |receipt: &&Receipt<'_>| receipt.entry.dot.actor == author.dot.actor;
        let mut candidates: Vec<_> = counter.receipts.iter().filter(is_own).collect();
        // The 1 is for the receipt of the present increment, which `counter` does not have yet.
        let count_with_new = candidates.len() + 1;

        // A disputed receipt may be removed only if it is void and belongs to `run`. A valid one must outlast its void
        // duplicates. The amount of a void one must be recorded as taken, which the end of this function does only for
        // `run`.
        candidates.retain(|receipt| !receipt.is_disputed || (receipt.is_void && receipt.counted_in == run));
        // The receipt of a client's increment may be removed early, to meet the limit. That of a takeover stands for a
        // whole tally, so it may go only once it is old and every replica has seen it (`may_forget`).
        candidates.retain(|receipt| Metadata::is_chosen_by_client(receipt.id) || author.may_forget(receipt));
        candidates.sort_unstable_by_key(|receipt| receipt.entry.dot);

        let mut void_amount = 0_i64;
        for (index, receipt) in candidates.into_iter().enumerate() {
            // The candidates come oldest first. With 257 receipts and a limit of 256, only the first is in excess.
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

        // The void amounts are still in the tally, but their receipts are gone. Add them to the `total` that was taken
        // from the run, so that readers keep subtracting them. In step 4, that total goes from 0 to 5. `upto`, the dot
        // counter up to which resets have removed the run's increments, stays the same.
        if let Some(run) = run
            && void_amount != 0
        {
            let taken = counter.taken_of(run);
            self.note_taken(path, counter, run, taken.upto, taken.total.wrapping_add(void_amount));
        }
    }

    /// The ordinary clean-up, on every write: removes the undisputed receipts that are old, and that every replica has
    /// seen. Unlike `shed_receipts`, it also removes those of other instances.
    pub(super) fn forget_receipts(&mut self, counter: &Counter<'a>) {
        for receipt in &counter.receipts {
            if !receipt.is_disputed && self.author.may_forget(receipt) {
                self.discard(&receipt.entry);
            }
        }
    }
}
