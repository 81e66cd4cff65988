//! Recognises a request that was carried out before, by the [receipts](crate::receipts) of its row.

use std::borrow::Cow;

use rondo_simulation::{mutant, reached};

use super::{Facts, Refusal, answer, value};
use crate::document::Action;
use crate::{Attempt, Change, Conflict, Dot, Metadata, Object, Receipt, Receipts, Sibling, Turn, Updated};

/// The receipts of a row while a write changes it.
#[derive(Debug)]
pub(super) struct Memory {
    pub(super) receipts: Receipts,
    /// Whether a merge with the row as it was is certain to change nothing in these receipts, even after the write has left its own.
    pub(super) includes_row: bool,
    now_us: u64,
    /// Every owner has seen what was written before this time.
    settled_us: u64,
}

impl Memory {
    /// What the row still remembers at this time.
    pub(super) fn of(row: &Object, facts: &Facts<'_>) -> Self {
        Self::before(None, row, facts)
    }

    /// The same before a write, if that is known.
    fn before(change: Option<&Change>, row: &Object, facts: &Facts<'_>) -> Self {
        let (now_us, settled_us) = (facts.now_us, facts.stable.expired_us);
        let mut receipts = match row.register().filter(|_| !row.has_receipts()) {
            Some(version) => Receipts::of_past_writes(&version.metadata.past_writes),
            None => row.receipts(),
        };
        let is_new_request = change.is_some_and(|change| adds_only_new_receipt(change, &receipts));
        let count = receipts.iter().count();
        receipts.forget(now_us, settled_us);
        let has_forgotten_old = receipts.iter().count() < count;
        // Only an absent owner can hide an attempt for long.
        let answered_kept = || if facts.node.keeps_hints() { Receipts::KEPT } else { Receipts::ANSWERED_KEPT };
        let has_forgotten_answered = receipts.forget_answered(answered_kept);
        // An old receipt may have been the only one to show that another request is answered. A merge would drop that one too.
        let may_keep_answered = has_forgotten_old && has_forgotten_answered;
        let includes_row = row.has_receipts() && is_new_request && !may_keep_answered;
        Self { receipts, includes_row, now_us, settled_us }
    }

    /// Like [`of`](Self::of), but `None` for a write that has nothing to do with receipts.
    pub(super) fn if_needed(row: &Object, change: &Change, facts: &Facts<'_>) -> Option<Self> {
        let brings_receipts = !change.attempt.citations.is_empty();
        let leaves_receipt = change.request_id().is_some() && facts.keeps_receipts(row);
        (row.has_receipts() || brings_receipts || leaves_receipt).then(|| Self::before(Some(change), row, facts))
    }

    /// The receipt of an earlier attempt of the write (V10). A late attempt of a request that is over is refused (V13).
    pub(super) fn find(&self, change: &Change, facts: &Facts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id() else { return Ok(None) };
        let Attempt { series, place, .. } = change.attempt;
        let earlier = self.receipts.of(id);
        // Two different requests have the same id, because its short hashes of the key and the content happen to be equal. The
        // second one would get the answer of the first, and its increment or its value would be lost.
        let fingerprints = earlier.and_then(|earlier| earlier.fingerprint).zip(change.attempt.fingerprint);
        let has_moved = place.is_some_and(|place| self.receipts.has_other_order(place));
        if fingerprints.is_some_and(|(its, own)| its != own) || has_moved {
            return Err(Refusal::IdempotencyKeyReused);
        }
        // An attempt waits in a frozen node. Its client gets the answer of another one, and goes on with its series, which lets
        // the receipt go. The late attempt would undo what the client has written since.
        if earlier.is_none() && series.is_some_and(|series| self.receipts.has_passed(series)) {
            reached("refused late attempts");
            return Err(Refusal::OutcomeForgotten);
        }
        // A client writes a value and loses the answer. The value is deleted, and the empty bucket gets another mode.
        if earlier.is_none() && facts.node.has_ended_request(id) {
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(earlier)
    }

    /// Like [`find`](Self::find), but also refuses an attempt that might count twice (V12), or that would come after a later line
    /// of its batch (V16).
    pub(super) fn recall(&self, change: &Change, facts: &Facts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id().filter(|_| !mutant("recalls no request")) else { return Ok(None) };
        let Attempt { is_repeated, since_us, .. } = change.attempt;
        let earlier = self.find(change, facts)?;
        let is_next_line = earlier.is_none() && self.is_next_line(id, change)?;
        if !is_repeated {
            return Ok(earlier);
        }
        // The receipt of a repeated request must stay until every owner has seen it. If there is no room for that, an attempt on
        // an absent owner could come back after its value was replaced.
        let is_safe = match earlier {
            Some(earlier) if earlier.is_repeated => true,
            Some(_) => !self.receipts.is_full(),
            None => (is_next_line || !self.may_have_forgotten(id, since_us, facts)) && !self.receipts.is_full(),
        };
        if !is_safe {
            reached("refused repetitions");
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(earlier)
    }

    /// Whether a line without a receipt is known to be new, whatever the row has forgotten: its receipt would have outlasted that
    /// of the line before it. So a long batch can go on where its first attempt has stopped. An error if it is too late for the line.
    fn is_next_line(&self, id: u64, change: &Change) -> Result<bool, Refusal> {
        let Attempt { is_resent, since_us, place, .. } = change.attempt;
        match place.map_or(Turn::First, |place| self.receipts.turn_of(place)) {
            Turn::First => Ok(false),
            Turn::After(counter) => Ok(!self.receipts.may_lack_after(id, counter)),
            Turn::Taken => Err(Refusal::IdempotencyKeyReused),
            Turn::Passed(known_us) => {
                reached("overtaken lines");
                // A repetition that does not tell its age is within the window.
                let since_us = if is_resent { since_us } else { known_us.saturating_sub(Receipt::window_us(id)) };
                let may_have_counted = self.receipts.may_lack_since(id, since_us);
                Err(if may_have_counted { Refusal::OutcomeForgotten } else { Refusal::Overtaken })
            }
        }
    }

    /// Whether the row may once have had the receipt of a request that began at this time. Its repetition would then bring back a
    /// value that another client has replaced, or add to a counter twice.
    fn may_have_forgotten(&self, id: u64, since_us: u64, facts: &Facts<'_>) -> bool {
        // A row that was removed has taken its receipts with it.
        let reapable_us = self.settled_us.min(self.now_us.saturating_sub(Receipt::window_us(id)));
        let removed_us =
            if Metadata::is_chosen_by_client(id) { facts.node.removed_until_us(reapable_us) } else { reapable_us };
        since_us < removed_us || self.receipts.may_lack_since(id, since_us)
    }

    /// Whether a repetition of this first attempt may have been carried out and forgotten while the attempt waited for an intent.
    /// Its client has given up on it, and has asked another node.
    pub(super) fn may_lack_repetition(&self, change: &Change, facts: &Facts<'_>) -> bool {
        let (id, asked_us) = (change.metadata.write_id, change.attempt.asked_us);
        if asked_us == 0 || !Metadata::is_chosen_by_client(id) {
            return false;
        }
        // The receipt of a repetition stays until every owner has seen it, and its row stays for the window.
        let has_settled_since = (asked_us..=self.now_us).contains(&self.receipts.settled_us());
        let is_beyond_window = asked_us.saturating_add(Receipt::window_us(id)) < self.now_us.min(self.settled_us);
        (has_settled_since || is_beyond_window) && self.may_have_forgotten(id, asked_us, facts)
    }

    /// Whether the row would still have the receipt of any earlier attempt of the write.
    pub(super) fn would_remember(&self, change: &Change, facts: &Facts<'_>) -> bool {
        let Attempt { is_repeated, since_us, .. } = change.attempt;
        let may_lack_first_attempt = is_repeated && self.may_have_forgotten(change.metadata.write_id, since_us, facts);
        !may_lack_first_attempt && !self.may_lack_repetition(change, facts)
    }

    /// Notes that the write was carried out under this dot.
    pub(super) fn note(&mut self, change: &Change, dot: Dot, sum: Option<i64>) {
        // Even if this clock is behind. A further attempt tells by that time whether the receipt can be forgotten.
        let asked_us = if mutant("dates receipts by the leader") { 0 } else { change.attempt.asked_us };
        self.keep(change, Receipt { sum, ..Receipt::new(change.metadata.write_id, dot, self.now_us.max(asked_us)) });
    }

    /// Keeps the receipt of the write, if it needs one.
    pub(super) fn keep(&mut self, change: &Change, receipt: Receipt) {
        let Some(id) = change.request_id() else { return };
        assert_eq!(receipt.id, id, "invariant: a write leaves its own receipt");
        self.receipts.supersede(id, receipt.dot);
        let Attempt { is_repeated, is_resent, series, fingerprint, place, .. } = change.attempt;
        self.receipts.add(Receipt {
            is_repeated: is_repeated || receipt.is_repeated,
            is_resent,
            series,
            fingerprint,
            place,
            ..receipt
        });
    }

    /// Notes that a request has come again. A further attempt may be on an owner that is away, or wait in a frozen node.
    pub(super) fn note_repetition(&mut self, earlier: Receipt) {
        reached("recognised repetitions");
        if !self.receipts.is_full() {
            self.receipts.add(Receipt { at_us: self.now_us, is_repeated: true, ..earlier });
        }
    }

    /// The answer to a write of an eventual bucket that was carried out before. `None` if it is to be carried out now.
    pub(super) fn repeat(
        &mut self,
        row: &mut Object,
        change: &Change,
        facts: &Facts<'_>,
    ) -> Result<Option<Updated>, Refusal> {
        let is_done = |earlier: &Receipt| progress(earlier, row, change) == Progress::Done;
        let Some(earlier) = self.recall(change, facts)?.filter(is_done) else {
            // A client sends two different increments under one key. A counter keeps no version that would show it.
            let adds = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Add(..)));
            let is_reused = adds && self.receipts.has_other_content(change.metadata.write_id);
            return if is_reused { Err(Refusal::IdempotencyKeyReused) } else { Ok(None) };
        };
        if row.written_as(earlier.id).is_some_and(|version| has_only_id_of(change, version)) {
            return Err(Refusal::IdempotencyKeyReused);
        }
        if row.is_document() {
            // Two owners have carried out an increment, and only the receipts show that one attempt is void. An edit stores that
            // in the document before it forgets them. A repetition does not, so the increment would count twice.
            self.receipts = row.receipts();
        }
        if change.attempt.is_repeated {
            let beside =
                change.beside.iter().flatten().filter_map(|version| self.receipts.of(version.metadata.write_id));
            Vec::from_iter(beside.chain([earlier])).into_iter().for_each(|receipt| self.note_repetition(receipt));
        }
        row.set_receipts(&self.receipts);
        Ok(Some(answer::of_receipt(row, change, &earlier, self.now_us)))
    }
}

/// Whether the write leaves at most its own receipt, and the row has none of its request. If the row forgot such a one just now, a
/// merge would bring it back as a twin of the new one.
fn adds_only_new_receipt(change: &Change, receipts: &Receipts) -> bool {
    let brings_others = change.beside.is_some() || !change.attempt.citations.is_empty();
    !brings_others && receipts.iter().all(|receipt| receipt.id != change.metadata.write_id)
}

/// How far a request has come of which the row has a receipt. Unless it is done, this attempt is carried out too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Done,
    /// See [`renews_again`].
    RenewsAgain,
    /// A forwarded overwrite has missed a version at another owner, and its coordinator writes it again to cover that. If it got
    /// the first answer instead, the client would read the value that it has overwritten.
    SecondRound,
    /// The same, but the first coordinator failed before its second round, and the forwarding node has asked this owner.
    Abandoned,
}

fn progress(earlier: &Receipt, row: &Object, change: &Change) -> Progress {
    if Metadata::is_chosen_by_client(earlier.id) {
        // The write has read the owners before it began, so it needs no second round.
        return if renews_again(change, row, earlier) { Progress::RenewsAgain } else { Progress::Done };
    }
    let stores_siblings = change.beside.is_some() && change.conflict != Conflict::Lww;
    if change.edit.is_some() || change.condition.is_some() || stores_siblings {
        // These have read the owners as well.
        return Progress::Done;
    }
    if change.context.as_ref().is_some_and(|context| context.contains(earlier.dot)) {
        return Progress::SecondRound;
    }
    if earlier.is_repeated {
        // A repetition has finished the write, and its answer may be with the client. If a further attempt took its place, the
        // client's next write would not replace that one, and the client would get its own old value as a sibling.
        return Progress::Done;
    }
    if row.written_as(earlier.id).is_none() {
        // Another client has replaced the version. A further attempt would bring it back.
        return Progress::Done;
    }
    let seen = value::seen_by(change, row);
    let mut others = row.siblings.iter().filter(|version| version.metadata.write_id != earlier.id);
    if others.any(|version| seen.contains(version.dot)) { Progress::Abandoned } else { Progress::Done }
}

/// Whether a renewal with this receipt is carried out once more.
///
/// Earlier releases ignored the `Idempotency-Key` of a renewal, so a script may use one key for all its renewals. If the second one
/// got the answer of the first, its value would expire although each renewal succeeds.
pub(super) fn renews_again(change: &Change, row: &Object, earlier: &Receipt) -> bool {
    if !change.may_renew_again() {
        return false;
    }
    // A first attempt waits in a frozen node, while its client repeats it and then sets another lifetime. It must not undo that.
    let is_overtaken = match (earlier.series, change.attempt.series) {
        (Some(its), Some(own)) => its == own,
        _ => earlier.is_resent,
    };
    // Another client may have written the key since. The renewal was not meant for that version.
    !is_overtaken && row.siblings.iter().all(|version| earlier.follows(version))
}

/// The write with the id under which the row already has it.
///
/// A client writes before a migration of the data directory, and repeats the request after it. Migrated versions have the whole
/// hash of their `Idempotency-Key` as their id, without the first bit and the content. The repetition would become a sibling.
pub(super) fn under_stored_id<'a>(change: &'a Change, row: &Object) -> Cow<'a, Change> {
    let own_id = change.metadata.write_id;
    let is_first_attempt = |stored: &&Sibling| {
        Metadata::is_same_request(own_id, stored.metadata.write_id | 1 << 63) && has_content_of(change, stored)
    };
    match row.siblings.iter().find(is_first_attempt).map(|stored| stored.metadata.write_id) {
        Some(write_id) if write_id != 0 && write_id != own_id => {
            Cow::Owned(Change { metadata: Metadata { write_id, ..change.metadata.clone() }, ..change.clone() })
        }
        _ => Cow::Borrowed(change),
    }
}

/// Whether a version that was written under the id of this request is that of another one.
///
/// A client uses one `Idempotency-Key` for two values, whose short hashes in the id happen to be equal. The second write would get
/// the answer of the first one, and its value would be lost.
pub(super) fn has_only_id_of(change: &Change, version: &Sibling) -> bool {
    let sends_whole_value = change.edit.is_none() && !change.renews();
    let has_dropped_value = version.value.is_none() && !version.is_tombstone();
    let is_comparable = sends_whole_value && !has_dropped_value;
    Metadata::is_chosen_by_client(change.metadata.write_id) && is_comparable && !has_content_of(change, version)
}

/// Whether the version is what this request would write. The write id alone is not enough, since a client may use it twice.
pub(super) fn would_write(change: &Change, earlier: &Sibling) -> bool {
    // A document does not keep the text of a request. A part of the id stands for it.
    change.edit.is_some() || has_content_of(change, earlier)
}

fn has_content_of(change: &Change, version: &Sibling) -> bool {
    let (sent, Metadata { content_type, content_encoding, user, .. }) = (&change.metadata, &version.metadata);
    (content_type, content_encoding, user) == (&sent.content_type, &sent.content_encoding, &sent.user)
        && version.value == change.value
}
