//! Makes an increment of a document's counter count once, although several replicas have carried it out.
//!
//! A counter is the sum of its *tallies*. A tally is the total of one *run*: a sequence of increments by one storage
//! instance. A retry can get into two tallies:
//!
//! 1. Ann adds 5 at n1, under the dot n1:7. The tally of n1 becomes 5. The response is lost.
//! 2. She retries at n2, which has not heard of her request, and adds 5 under the dot n2:9. Its tally becomes 5 too.
//! 3. After the merge the tallies add up to 10. But each *attempt* has left a *receipt* in the key's row, with the id
//!    of her request, the dot and the amount. Two receipts with one id reveal the duplicate.
//!
//! Only one attempt counts. Every replica must pick the same one, so it is the one whose dot has the highest number,
//! n2:9. The other is *void*: its amount is subtracted from its tally, so readers get (5 - 5) + 5.
//!
//! A *reset* is a write that removes the increments that its client has seen. If Bob has reset the counter after seeing
//! any one attempt, all attempts are void. Otherwise the attempt that he has not seen would bring back an increment
//! that he has removed.
//!
//! A document is stored as *entries*, each with a path and a `Kind`. A read calls `voids` to derive `Kind::Void`
//! entries from the receipts, and does not store them. The next write does store them, because it may go on to drop old
//! receipts.

use rondo_simulation::mutant;

use super::{Counter, RunId};
use crate::document::duplicates::AttemptExtent;
use crate::document::entries::{Entries, Entry, Kind, varints};
use crate::document::head::fields_dot;
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, Dot, Receipt, Receipts};

/// What one attempt has added to a tally. Increments are ordered by the numbers of their dots, and then by their runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Increment {
    /// The number of the increment's dot, such as the 7 of n1:7. It is not the value of the document's counter.
    pub(super) counter: u64,
    /// The run of that tally, named by its first dot. If that is n1:3, `actor` is n1 and `origin` is 3.
    pub(super) run: RunId,
    pub(super) amount: i64,
}

impl Increment {
    /// Decodes an entry of [`Kind::Void`].
    pub(super) fn of_void(entry: Entry<'_>) -> Self {
        let [actor, origin, counter, amount] = entry.numbers();
        Self { counter, run: RunId { actor: ActorId(actor), origin }, amount: from_zigzag(amount) }
    }

    /// The increment that a receipt records. `None` for any other kind of write.
    fn of_receipt(receipt: &Receipt) -> Option<Self> {
        let amount = receipt.amount?;
        // A write takes two consecutive dots, say n1:7 and n1:8. Its tally gets n1:7 and its receipt n1:8, which
        // `fields_dot` converts back to n1:7.
        let Dot { actor, counter } = fields_dot(receipt.dot);
        // The receipt stores how far back its run began, as `extent`. For the dot n1:7 and the origin 3, that is 4.
        let origin = counter.saturating_sub(AttemptExtent::of(receipt).extent);
        Some(Self { counter, run: RunId { actor, origin }, amount })
    }
}

/// Returns a `Kind::Void` entry for each void increment that has none in `entries` yet. `entries` must be sorted by
/// path. `dot` becomes the dot of the new entries.
pub(in crate::document) fn voids(entries: &[Entry<'_>], receipts: &Receipts, dot: Dot) -> Entries {
    let mut voids = Entries::default();
    if mutant("counts duplicates twice") {
        return voids;
    }

    // `duplicates` yields the receipts of each request that was applied more than once, which is rare. Only those of
    // increments have an `amount`.
    let has_duplicates = receipts.duplicates().any(|attempts| attempts[0].amount.is_some());
    // Before cluster version 8, an increment's receipt was not kept in the row's `receipts`, but as a `Kind::Receipt`
    // entry at the counter's path. A path with such an entry is always examined, for `across_upgrade` below.
    let may_have_voids =
        |entry: &Entry<'_>| entry.kind == Kind::Receipt || (has_duplicates && entry.kind == Kind::Tally);

    for at_path in entries.chunk_by(|one, other| one.path == other.path) {
        if !at_path.iter().any(may_have_voids) {
            continue;
        }

        // `counter` has the decoded tallies, resets and stored void increments at this path.
        let counter = Counter::of(at_path);
        let duplicated = receipts.duplicates().flat_map(|attempts| counter.void_attempts(attempts));

        // Compatibility: during the upgrade to cluster version 8, one replica can apply a request in the old way and
        // leave a `Kind::Receipt` entry (`has_receipt`), while another leaves a receipt in the row. The old attempt
        // then counts, and the one with the row's receipt is void.
        let across_upgrade = receipts.iter().filter(|receipt| counter.has_receipt(receipt.id));

        for void in duplicated.chain(across_upgrade.filter_map(Increment::of_receipt)) {
            // A receipt does not name its path, so `is_in_tally` picks out the increments of this counter. It also
            // skips those that a reset has removed, which must not be subtracted a second time. `counter.voids` has the
            // increments that already have a stored `Kind::Void` entry.
            if counter.is_in_tally(&void) && !counter.voids.contains(&void) {
                let data = varints([void.run.actor.0, void.run.origin, void.counter, zigzag(void.amount)]);
                voids.push(Entry { path: at_path[0].path, kind: Kind::Void, dot, data: &data });
            }
        }
    }
    voids
}

impl Counter<'_> {
    /// The void attempts of one request: all but the one with the highest dot number, or all of them if a reset has
    /// removed any.
    fn void_attempts<'r>(&self, attempts: &'r [Receipt]) -> impl Iterator<Item = Increment> + use<'r> {
        let increments = attempts.iter().filter_map(Increment::of_receipt);
        let is_removed = attempts.iter().any(|attempt| self.has_removed(attempt));
        let valid = if is_removed { None } else { increments.clone().max() };
        increments.filter(move |increment| Some(*increment) != valid)
    }

    /// Whether the increment is in one of this counter's tallies, and no reset has removed it.
    ///
    /// A reset records how far it has seen each run. If a run has the increments n1:3, n1:5 and n1:7, and a reset has
    /// removed the first two, `taken_of(run).upto` is 5. Without a reset, it is 0.
    pub(super) fn is_in_tally(&self, increment: &Increment) -> bool {
        self.has_run(increment.run) && increment.counter > self.taken_of(increment.run).upto
    }

    /// Whether a reset has removed the increment of this attempt. False if the attempt is not an increment.
    pub(in crate::document) fn has_removed(&self, attempt: &Receipt) -> bool {
        let Some(increment) = Increment::of_receipt(attempt) else { return false };
        // Usually an increment that is in no tally was removed by a reset. The rare exception: its run has ended, and
        // its tally was added up with those of other ended runs into a *carry*, where the increment still counts.
        // `may_carry` is true if a carry's range of dot numbers includes this one, which rules out that conclusion.
        !self.is_in_tally(&increment) && !self.may_carry(increment.counter)
    }
}
