//! Recognises a request that was applied before, by the [receipts](crate::receipts) of its row.
//!
//! `docs/internals/retries.md` tells the race behind each rule. `retry/content.rs` compares a request with a stored version, and
//! `retry/progress.rs` has the few requests that are applied again in spite of their receipt.

mod content;
mod progress;

use rondo_simulation::{mutant, reached};

pub(super) use content::{has_only_id_of, under_stored_id, would_write};
pub(super) use progress::renews_again;
use progress::{Progress, progress};

use super::{Facts, Refusal, answer};
use crate::document::Action;
use crate::{Attempt, BatchProgress, Change, Dot, Metadata, Object, Receipt, Receipts, Updated};

/// The receipts of a row while a write changes it.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) receipts: Receipts,
    /// Whether a merge with the row as it was is certain to change nothing in these receipts, even after the write has left its own.
    pub(super) includes_row: bool,
    now_us: u64,
    /// Every replica has seen what was written before this time.
    settled_us: u64,
    /// [`Facts::knows_after`], or 0 if receipts cannot store that yet.
    knows_after: u64,
}

impl Memory {
    /// What the row still remembers at this time.
    pub(super) fn of(row: &Object, facts: &Facts<'_>) -> Self {
        Self::before(None, row, facts)
    }

    /// Like [`of`](Self::of), but `None` for a write that has nothing to do with receipts.
    pub(super) fn if_needed(row: &Object, change: &Change, facts: &Facts<'_>) -> Option<Self> {
        let brings_receipts = !change.attempt.citations.is_empty();
        let leaves_receipt = change.request_id().is_some() && facts.keeps_receipts(row);
        if !row.has_receipts() && !brings_receipts && !leaves_receipt {
            return None;
        }
        Some(Self::before(Some(change), row, facts))
    }

    /// What the row remembers before a write, if that is known.
    fn before(change: Option<&Change>, row: &Object, facts: &Facts<'_>) -> Self {
        let now_us = facts.now_us;
        let settled_us = facts.stable.expired_us;
        let mut receipts = match row.register() {
            Some(version) if !row.has_receipts() => Receipts::of_past_writes(&version.metadata.past_writes),
            _ => row.receipts(),
        };
        let is_new_request = change.is_some_and(|change| adds_only_new_receipt(change, &receipts));

        let count = receipts.iter().count();
        receipts.forget(now_us, settled_us);
        let has_forgotten_old = receipts.iter().count() < count;

        // Only an absent replica can hide an attempt for long.
        let answered_kept = || if facts.node.keeps_hints() { Receipts::KEPT } else { Receipts::ANSWERED_KEPT };
        let has_forgotten_answered = receipts.forget_answered(answered_kept);

        // An old receipt may have been the only one to show that another request is answered. A merge would drop that one too.
        let may_keep_answered = has_forgotten_old && has_forgotten_answered;
        let includes_row = row.has_receipts() && is_new_request && !may_keep_answered;

        let knows_after = if facts.has_fallback_receipts { facts.knows_after } else { 0 };
        Self { receipts, includes_row, now_us, settled_us, knows_after }
    }

    /// The receipt of an earlier attempt of the write (V10). A late attempt of a request that is over is refused (V13).
    pub(super) fn find(&self, change: &Change, facts: &Facts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id() else { return Ok(None) };
        let Attempt { series, position, fingerprint, .. } = change.attempt;
        if position.is_some_and(|line| self.receipts.has_other_order(line)) {
            return Err(Refusal::IdempotencyKeyReused);
        }

        if let Some(earlier) = self.receipts.of(id) {
            // Two different requests can have the same id, because it has only short hashes of the key and the content. The second
            // one would get the response of the first, and its increment or its value would be lost.
            return match (earlier.fingerprint, fingerprint) {
                (Some(its), Some(own)) if its != own => Err(Refusal::IdempotencyKeyReused),
                _ => Ok(Some(earlier)),
            };
        }

        // This attempt has waited in a frozen node. Its client got the response of another one and went on with its series, which
        // let the receipt go. The attempt would undo what the client has written since.
        if series.is_some_and(|series| self.receipts.has_passed(series)) {
            reached("refused late attempts");
            return Err(Refusal::OutcomeForgotten);
        }

        // The first attempt was applied. Then its value was deleted, and the empty bucket got another mode.
        if facts.node.has_ended_request(id) {
            return Err(Refusal::OutcomeForgotten);
        }

        // The first attempt was applied before the bucket was converted.
        if self.receipts.has_inherited(id) && !change.may_renew_again() {
            reached("retries from before a conversion");
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(None)
    }

    /// Like [`find`](Self::find), but also refuses an attempt that might count twice (V12), or that would come after a later line
    /// of its batch (V16).
    pub(super) fn recall(&self, change: &Change, facts: &Facts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id() else { return Ok(None) };
        if mutant("recalls no request") {
            return Ok(None);
        }

        let earlier = self.find(change, facts)?;
        let is_next_line = earlier.is_none() && self.is_next_line(id, change)?;
        if !change.attempt.is_repeated {
            return Ok(earlier);
        }

        let may_count_twice =
            earlier.is_none() && !is_next_line && self.may_have_forgotten(id, change.attempt.since_us, facts);

        // The receipt of a retried request must stay until every replica has seen it. If there is no room for that, an attempt on
        // an absent replica could come back after its value was replaced.
        let has_room = earlier.is_some_and(|earlier| earlier.is_retried) || !self.receipts.is_full();

        if may_count_twice || !has_room {
            reached("refused retries");
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(earlier)
    }

    /// Whether a line without a receipt is known to be new, whatever the row has forgotten: its receipt would have outlasted the
    /// receipt of the line before it. So a long batch can go on where its first attempt stopped. An error if the line is too late.
    fn is_next_line(&self, id: u64, change: &Change) -> Result<bool, Refusal> {
        let Attempt { is_resent, since_us, position, .. } = change.attempt;
        let Some(line) = position else { return Ok(false) };

        match self.receipts.batch_progress(line) {
            BatchProgress::Unknown => Ok(false),
            BatchProgress::Before { last_counter } => Ok(!self.receipts.may_lack_after(id, last_counter)),
            BatchProgress::OtherLines => Err(Refusal::IdempotencyKeyReused),
            BatchProgress::Beyond { oldest_us } => {
                reached("overtaken lines");
                // A retry that does not tell its age is within the window.
                let since_us = if is_resent { since_us } else { oldest_us.saturating_sub(Receipt::window_us(id)) };
                let may_have_counted = self.receipts.may_lack_since(id, since_us);
                Err(if may_have_counted { Refusal::OutcomeForgotten } else { Refusal::Overtaken })
            }
        }
    }

    /// Whether the row may once have had the receipt of a request that began at this time. A retry would then bring back a value
    /// that another client has replaced, or add to a counter twice.
    fn may_have_forgotten(&self, id: u64, since_us: u64, facts: &Facts<'_>) -> bool {
        if self.receipts.may_lack_since(id, since_us) {
            return true;
        }

        // A row that was removed has taken its receipts with it. For the requests of clients, the store notes how recent they were.
        let reapable_us = self.settled_us.min(self.now_us.saturating_sub(Receipt::window_us(id)));
        let removed_until_us =
            if Metadata::is_chosen_by_client(id) { facts.node.removed_until_us(reapable_us) } else { reapable_us };
        since_us < removed_until_us
    }

    /// Whether a retry of this first attempt may have been applied and forgotten while the attempt waited for an intent. Its client
    /// has given up on it, and has asked another node.
    pub(super) fn may_lack_retry(&self, change: &Change, facts: &Facts<'_>) -> bool {
        let id = change.metadata.write_id;
        let asked_us = change.attempt.asked_us;
        if asked_us == 0 || !Metadata::is_chosen_by_client(id) {
            return false;
        }

        // The receipt of a retry stays until every replica has seen it, and its row stays for the window.
        let has_settled_since = (asked_us..=self.now_us).contains(&self.receipts.settled_us());
        let is_beyond_window = asked_us.saturating_add(Receipt::window_us(id)) < self.now_us.min(self.settled_us);
        (has_settled_since || is_beyond_window) && self.may_have_forgotten(id, asked_us, facts)
    }

    /// Whether the row would still have the receipt of any other attempt of the write.
    pub(super) fn would_remember(&self, change: &Change, facts: &Facts<'_>) -> bool {
        let Attempt { is_repeated, since_us, .. } = change.attempt;
        if is_repeated && self.may_have_forgotten(change.metadata.write_id, since_us, facts) {
            return false;
        }
        !self.may_lack_retry(change, facts)
    }

    /// Notes that the write was applied under this dot.
    pub(super) fn note(&mut self, change: &Change, dot: Dot, sum: Option<i64>) {
        // The receipt is never older than its request, even if this clock is behind. A further attempt tells by that time whether
        // the receipt can be forgotten.
        let asked_us = if mutant("dates receipts by the leader") { 0 } else { change.attempt.asked_us };
        let at_us = self.now_us.max(asked_us);
        self.keep(change, Receipt { sum, ..Receipt::new(change.metadata.write_id, dot, at_us) });
    }

    /// Keeps the receipt of the write, if it needs one.
    pub(super) fn keep(&mut self, change: &Change, mut receipt: Receipt) {
        let Some(id) = change.request_id() else { return };
        assert_eq!(receipt.id, id, "invariant: a write leaves its own receipt");

        let attempt = &change.attempt;
        receipt.is_retried |= attempt.is_repeated;
        receipt.is_resent = attempt.is_resent;
        receipt.series = attempt.series;
        receipt.fingerprint = attempt.fingerprint;
        receipt.position = attempt.position;
        receipt.knows_after = self.knows_attempts_after(change, receipt.dot);

        if !mutant("converts without the receipts") {
            self.receipts.inherit(&attempt.inherited, receipt.dot, self.now_us);
        }

        self.receipts.supersede(id, receipt.dot);
        self.receipts.add(receipt);
    }

    /// The [`Receipt::knows_after`] of the attempt with this dot.
    fn knows_attempts_after(&self, change: &Change, dot: Dot) -> u64 {
        let mut knows_after = self.knows_after;
        if knows_after == 0 {
            return 0;
        }

        // A fallback that still has an earlier attempt also knows what that one knew.
        for earlier in self.receipts.iter() {
            if earlier.id == change.metadata.write_id && earlier.dot.actor == dot.actor {
                knows_after = knows_after.min(earlier.knows_after);
            }
        }

        // The first round of an overwrite may be handed over before the second one replaces it. If the two counted as duplicates,
        // a merge would remove the second round along with the first.
        if let Some(first_round) = change.findings.first_round
            && first_round.actor == dot.actor
        {
            knows_after = knows_after.min(first_round.counter.saturating_sub(1));
        }
        knows_after
    }

    /// Notes that a request has come again. A further attempt may be on an absent replica, or wait in a frozen node.
    pub(super) fn note_retry(&mut self, earlier: Receipt) {
        reached("recognised retries");
        if !self.receipts.is_full() {
            self.receipts.add(Receipt { at_us: self.now_us, is_retried: true, ..earlier });
        }
    }

    /// The response to a write of an eventual bucket that was applied before. `None` if it is to be applied now.
    pub(super) fn replay(
        &mut self,
        row: &mut Object,
        change: &Change,
        facts: &Facts<'_>,
    ) -> Result<Option<Updated>, Refusal> {
        let earlier = match self.recall(change, facts)? {
            Some(earlier) if progress(&earlier, row, change) == Progress::Done => earlier,
            _ if self.is_other_increment(change) => return Err(Refusal::IdempotencyKeyReused),
            _ => return Ok(None),
        };
        if row.written_as(earlier.id).is_some_and(|version| has_only_id_of(change, version)) {
            return Err(Refusal::IdempotencyKeyReused);
        }

        // If two replicas have applied an increment, only the receipts show that one attempt is void. An edit stores that in the
        // document before it forgets them. A replay edits nothing, so it must forget nothing.
        if row.is_document() {
            self.receipts = row.receipts();
        }

        if change.attempt.is_repeated {
            // Each further version of the write has a receipt of its own.
            for version in change.beside.iter().flatten() {
                if let Some(receipt) = self.receipts.of(version.metadata.write_id) {
                    self.note_retry(receipt);
                }
            }
            self.note_retry(earlier);
        }

        row.set_receipts(&self.receipts);
        Ok(Some(answer::of_receipt(row, change, &earlier, self.now_us)))
    }

    /// Whether the client has sent another increment under the same `Idempotency-Key`. A counter keeps no version that would show it.
    fn is_other_increment(&self, change: &Change) -> bool {
        let is_increment = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Add(..)));
        is_increment && self.receipts.has_other_content(change.metadata.write_id)
    }
}

/// Whether the write leaves at most its own receipt, and the row has none of its request. If the row forgot such a receipt just now,
/// a merge would bring it back as a duplicate of the new one.
fn adds_only_new_receipt(change: &Change, receipts: &Receipts) -> bool {
    let Attempt { citations, inherited, .. } = &change.attempt;
    let brings_others = change.beside.is_some() || !citations.is_empty() || !inherited.is_empty();
    !brings_others && receipts.iter().all(|receipt| receipt.id != change.metadata.write_id)
}
