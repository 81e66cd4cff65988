//! Counts an increment once although several replicas have carried it out.
//!
//! 1. Ann adds 1 at n1, which adds it to its tally. The response is lost.
//! 2. She retries at n2, which has not heard of her request, and adds it to its own tally.
//! 3. After the merge, both tallies include the increment, and the row has two receipts for the same request.
//!
//! All attempts but the last are then **void**: their amounts are subtracted from their tallies. If a reset of the
//! counter has removed any of the attempts, the last one is void too. Otherwise the increment would survive that reset.
//!
//! Readers derive the void increments from the receipts. The next write stores them as entries, before it forgets any
//! receipt.
//!
//! A *tally* is the sum of one storage instance's increments at a path. A `Counter` has the decoded tallies and related
//! entries of one path.

use rondo_simulation::mutant;

use super::{Counter, RunId};
use crate::document::duplicates::AttemptExtent;
use crate::document::entries::{Entries, Entry, Kind, varints};
use crate::document::head::fields_dot;
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, Dot, Receipt, Receipts};

/// One increment in a run, which is the series of increments that make one tally.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Increment {
    /// The counter of the increment's dot.
    pub(super) counter: u64,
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
        // A write takes two consecutive dots. The receipt has the second, and the tally the first. For an increment,
        // the `extent` in the receipt is the distance from the dot counter at which its run began.
        let Dot { actor, counter } = fields_dot(receipt.dot);
        let origin = counter.saturating_sub(AttemptExtent::of(receipt).extent);
        Some(Self { counter, run: RunId { actor, origin }, amount })
    }
}

/// The entries of [`Kind::Void`] that follow from the receipts and are not stored yet. They get this dot.
pub(in crate::document) fn voids(entries: &[Entry<'_>], receipts: &Receipts, dot: Dot) -> Entries {
    let mut voids = Entries::default();
    if mutant("counts duplicates twice") {
        return voids;
    }

    let has_duplicates = receipts.duplicates().any(|attempts| attempts[0].amount.is_some());
    let may_have_voids =
        |entry: &Entry<'_>| entry.kind == Kind::Receipt || (has_duplicates && entry.kind == Kind::Tally);

    for at_path in entries.chunk_by(|one, other| one.path == other.path) {
        if !at_path.iter().any(may_have_voids) {
            continue;
        }

        let counter = Counter::of(at_path);
        let duplicated = receipts.duplicates().flat_map(|attempts| counter.void_attempts(attempts));

        // These requests have a receipt both in the row and among the entries, where receipts are kept before cluster
        // version 8. So a replica that had not yet heard of the upgrade has carried them out too.
        let across_upgrade = receipts.iter().filter(|receipt| counter.has_receipt(receipt.id));

        for void in duplicated.chain(across_upgrade.filter_map(Increment::of_receipt)) {
            if counter.has(&void) && !counter.voids.contains(&void) {
                let data = varints([void.run.actor.0, void.run.origin, void.counter, zigzag(void.amount)]);
                voids.push(Entry { path: at_path[0].path, kind: Kind::Void, dot, data: &data });
            }
        }
    }
    voids
}

impl Counter<'_> {
    /// The increments that must not count, among the attempts of one request.
    fn void_attempts<'r>(&self, attempts: &'r [Receipt]) -> impl Iterator<Item = Increment> + use<'r> {
        let increments = attempts.iter().filter_map(Increment::of_receipt);
        let is_removed = attempts.iter().any(|attempt| self.has_removed(attempt));
        let valid = if is_removed { None } else { increments.clone().max() };
        increments.filter(move |increment| Some(*increment) != valid)
    }

    /// Whether the increment is in a tally here, and no reset has removed it. Resets have removed a run's increments up
    /// to the dot counter `taken_of(run).upto`.
    pub(super) fn has(&self, increment: &Increment) -> bool {
        self.has_run(increment.run) && increment.counter > self.taken_of(increment.run).upto
    }

    /// Whether a write has removed the increment of this attempt.
    pub(in crate::document) fn has_removed(&self, attempt: &Receipt) -> bool {
        let Some(increment) = Increment::of_receipt(attempt) else { return false };
        // Old tallies can be folded into one sum, the *carry*. An increment in the carry is in no tally either, but it
        // still counts.
        !self.has(&increment) && !self.may_carry(increment.counter)
    }
}
