//! Counts an increment once although several replicas have carried it out.
//!
//! The row's receipts show such duplicates. All attempts but the last are **void**, and the last one too if a write has removed any
//! of them. Readers derive that from the receipts. The next write stores it as entries, before it forgets any receipt.

use rondo_simulation::mutant;

use super::{Counter, Run};
use crate::document::duplicates::Trace;
use crate::document::entries::{Entries, Entry, Kind, varints};
use crate::document::head::fields_dot;
use crate::wire::{from_zigzag, zigzag};
use crate::{ActorId, Dot, Receipt, Receipts};

/// One increment in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Increment {
    pub(super) counter: u64,
    pub(super) run: Run,
    pub(super) amount: i64,
}

impl Increment {
    pub(super) fn of_void(entry: Entry<'_>) -> Self {
        let [actor, origin, counter, amount] = entry.numbers();
        Self { counter, run: Run { actor: ActorId(actor), origin }, amount: from_zigzag(amount) }
    }

    fn of_receipt(receipt: &Receipt) -> Option<Self> {
        let Dot { actor, counter } = fields_dot(receipt.dot);
        let run = Run { actor, origin: counter.saturating_sub(Trace::of(receipt).extent) };
        Some(Self { counter, run, amount: receipt.amount? })
    }
}

/// The entries of [`Kind::Void`] that follow from the receipts and are not stored yet. They get this dot.
pub(in crate::document) fn voids(entries: &[Entry<'_>], receipts: &Receipts, dot: Dot) -> Entries {
    let mut voids = Entries::default();
    let has_duplicates = receipts.duplicates().any(|attempts| attempts[0].amount.is_some());
    let matters = |entry: &Entry<'_>| entry.kind == Kind::Receipt || has_duplicates && entry.kind == Kind::Tally;
    for here in entries.chunk_by(|one, other| one.path == other.path).filter(|here| here.iter().any(matters)) {
        let counter = Counter::of(here);
        let of_duplicates = receipts.duplicates().flat_map(|attempts| {
            let all = attempts.iter().filter_map(Increment::of_receipt);
            let valid = all.clone().max().filter(|_| !attempts.iter().any(|attempt| counter.has_removed(attempt)));
            all.filter(move |increment| Some(*increment) != valid)
        });
        // Another replica has carried these out before it knew that the upgrade was finished.
        let of_upgrade = receipts.iter().filter(|it| counter.has_receipt(it.id)).filter_map(Increment::of_receipt);
        let is_new =
            |it: &Increment| counter.has(it) && !counter.voids.contains(it) && !mutant("counts duplicates twice");
        for Increment { counter, run, amount } in of_duplicates.chain(of_upgrade).filter(is_new) {
            let data = varints([run.actor.0, run.origin, counter, zigzag(amount)]);
            voids.push(Entry { path: here[0].path, kind: Kind::Void, dot, data: &data });
        }
    }
    voids
}

impl Counter<'_> {
    /// Whether the increment is in what is left of a tally.
    pub(super) fn has(&self, increment: &Increment) -> bool {
        self.has_run(increment.run) && increment.counter > self.taken_of(increment.run).0
    }

    /// Whether a write has removed the increment of this attempt.
    pub(in crate::document) fn has_removed(&self, attempt: &Receipt) -> bool {
        Increment::of_receipt(attempt).is_some_and(|it| !self.has(&it) && !self.may_carry(it.counter))
    }
}
