//! Recognises a request that was carried out before, by the [receipts](crate::versions::receipts) of its row.

use std::sync::atomic::Ordering;

use rondo_simulation::{mutant, reached};

use crate::Key;
use crate::store::{Attempt, Change, Inner, StoreError, Updated};
use crate::versions::document::Action;
use crate::versions::{Dot, Metadata, Object, Receipt, Receipts};

/// The receipts of a row while a write changes it.
pub(in crate::store) struct Memory {
    pub(in crate::store) receipts: Receipts,
    now_us: u64,
    /// Every owner has seen what was written before this time.
    settled_us: u64,
}

impl Inner {
    /// Whether the cluster version allows receipts. Another owner may have learnt that first.
    pub(in crate::store) fn keeps_receipts(&self, held: &Object) -> bool {
        held.has_receipts() || self.has_exact_writes.load(Ordering::Relaxed) || held.has_lineage()
    }

    /// What the row still remembers at this time.
    pub(in crate::store) fn memory(&self, key: &Key, held: &Object, now_us: u64) -> Memory {
        let settled_us = self.serving.get().map_or(0, |serving| serving.stable.of(key).expired_us);
        let mut receipts = match held.register().filter(|_| !held.has_receipts()) {
            Some(version) => Receipts::of_past_writes(&version.metadata.past_writes),
            None => held.receipts(),
        };
        receipts.forget(now_us, settled_us);
        // Only an absent owner can hide an attempt for long.
        receipts.forget_answered(|| if self.keeps_hints(key) { Receipts::KEPT } else { Receipts::ANSWERED_KEPT });
        Memory { receipts, now_us, settled_us }
    }

    /// Like [`memory`](Self::memory), but `None` for a write that has nothing to do with receipts.
    pub(super) fn memory_for(&self, key: &Key, held: &Object, change: &Change, now_us: u64) -> Option<Memory> {
        let is_needed = held.has_receipts()
            || !change.attempt.citations.is_empty()
            || change.request_id().is_some() && self.keeps_receipts(held);
        is_needed.then(|| self.memory(key, held, now_us))
    }
}

impl Memory {
    /// The receipt of an earlier attempt of the write (V10). A repetition that might count twice is refused (V12).
    pub(in crate::store) fn recall(&self, change: &Change) -> Result<Option<Receipt>, StoreError> {
        let Some(id) = change.request_id().filter(|_| !mutant("recalls no request")) else { return Ok(None) };
        let earlier = self.receipts.of(id);
        if earlier.is_none() && change.attempt.series.is_some_and(|series| self.receipts.has_passed(series)) {
            reached("refused late attempts");
            return Err(StoreError::OutcomeForgotten);
        }
        if !change.attempt.is_repeated {
            return Ok(earlier);
        }
        // A row that was reaped has taken its receipts with it.
        let reaped_us = self.settled_us.min(self.now_us.saturating_sub(Receipt::window_us(id)));
        let since_us = change.attempt.since_us;
        let may_be_forgotten =
            earlier.is_none() && (since_us < reaped_us || self.receipts.may_lack_since(id, since_us));
        if may_be_forgotten || self.receipts.is_full() && !earlier.is_some_and(|earlier| earlier.is_repeated) {
            reached("refused repetitions");
            return Err(StoreError::OutcomeForgotten);
        }
        Ok(earlier)
    }

    /// Notes that the write was carried out under this dot.
    pub(in crate::store) fn note(&mut self, change: &Change, dot: Dot, sum: Option<i64>) {
        self.keep(change, Receipt { sum, ..Receipt::new(change.metadata.write_id, dot, self.now_us) });
    }

    /// Keeps the receipt of the write, if it needs one.
    pub(super) fn keep(&mut self, change: &Change, receipt: Receipt) {
        if change.request_id().is_some() {
            self.receipts.supersede(receipt.id, receipt.dot);
            let Attempt { is_repeated, is_resent, series, .. } = change.attempt;
            self.receipts.add(Receipt {
                is_repeated: is_repeated || receipt.is_repeated,
                is_resent,
                series,
                ..receipt
            });
        }
    }

    /// Notes that a request has come again. A further attempt may be on an owner that is away, or wait in a frozen node.
    pub(in crate::store) fn note_repetition(&mut self, earlier: Receipt) {
        reached("recognised repetitions");
        if !self.receipts.is_full() {
            self.receipts.add(Receipt { at_us: self.now_us, is_repeated: true, ..earlier });
        }
    }

    /// The answer to a write of an eventual bucket that was carried out before. `None` if it is to be carried out now.
    pub(super) fn repeat(&mut self, held: &mut Object, change: &Change) -> Result<Option<Updated>, StoreError> {
        let is_done = |earlier: &Receipt| !is_unfinished(earlier, held, change) && !change.renews_again(held, earlier);
        let Some(earlier) = self.recall(change)?.filter(is_done) else {
            let adds = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Add(..)));
            let is_reused = adds && self.receipts.has_other_content(change.metadata.write_id);
            return if is_reused { Err(StoreError::IdempotencyKeyReused) } else { Ok(None) };
        };
        if held.is_document() {
            // Only an edit may forget receipts, because it stores which increments they have made void.
            self.receipts = held.receipts();
        }
        if change.attempt.is_repeated {
            self.note_repetition(earlier);
        }
        held.set_receipts(&self.receipts);
        Ok(Some(change.repeated(held, &earlier, self.now_us)))
    }
}

/// Whether a forwarded overwrite has yet to replace versions that its first attempt missed. That attempt is the only kind
/// with an id that does not read the owners first. So it may need a second round, or its node may have failed before that.
///
/// Once a repetition has finished the write, its answer may be with the client. No further attempt may then take its place,
/// because the client's next write would not replace that one.
fn is_unfinished(earlier: &Receipt, held: &Object, change: &Change) -> bool {
    if Metadata::is_chosen_by_client(earlier.id) || change.edit.is_some() || change.condition.is_some() {
        return false;
    }
    let is_second_round = change.context.as_ref().is_some_and(|context| context.contains(earlier.dot));
    let seen = change.seen(held);
    let mut others = held.siblings.iter().filter(|version| version.metadata.write_id != earlier.id);
    is_second_round
        || !earlier.is_repeated
            && held.written_as(earlier.id).is_some()
            && others.any(|version| seen.contains(version.dot))
}
