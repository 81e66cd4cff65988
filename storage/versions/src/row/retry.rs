//! Decides, before a write is applied, whether its request was applied before.
//!
//! A client that gets no response sends its write again, and a forwarding node tries another replica. So one *request*
//! can have several *attempts*, which share an id. Each attempt that is applied leaves a [receipt](crate::receipts) in
//! the row. A write loads the receipts into a [`RequestHistory`], which gives one of three results:
//!
//! - The row has a receipt of the request. The attempt gets the first response again, and adds no version (V10).
//! - The row has no receipt, and cannot have forgotten one. The attempt is applied, and leaves its own receipt.
//! - The row has no receipt, but may have forgotten one. An attempt that is marked as a retry is refused as
//!   `OutcomeForgotten` (V12).
//!
//! The third result is for this race:
//!
//! 1. Ann adds 1 to a counter, and her response is lost.
//! 2. Other clients write the key until the row forgets her receipt.
//! 3. Ann retries, and her increment would count twice.
//!
//! So a row records up to which time it has forgotten receipts, its *horizon*, say 12:00:10. A retry says when its
//! first attempt began. If that was at 12:00:20, the missing receipt proves that it was not applied. If it was at
//! 12:00:00, the retry is refused.
//!
//! A receipt normally stays until both its *retry window* has passed and it is *settled*, which means that every
//! replica has seen it. The window is 60 s with an `Idempotency-Key`, and 5 s if a forwarding node has chosen the id. A
//! busy key forgets receipts sooner, because their number is limited.
//!
//! # The path of a write
//!
//! Most writes are first attempts. They `load` the receipts, pass one of these checks without finding their own, are
//! applied, and end in `record`. Each check calls the one above it, and adds to it:
//!
//! | method | adds | entry point for |
//! |---|---|---|
//! | `find_receipt` | the lookup by id | the keys of a transaction |
//! | `check_attempt` | the horizon, and the order of a batch's operations (*lines*) | registers |
//! | `replay` | the response to a recognised retry | eventual buckets |
//!
//! The write is a `Change`, and `WriteFacts` is what the node knows besides the row, such as the time.
//!
//! # Two ways to be too late
//!
//! Either attempt of a request can be the one that arrives after the other's receipt is gone:
//!
//! | the late attempt | `attempt.is_retry` | the receipt would be no older than | checked by |
//! |---|---|---|---|
//! | a retry, as above | true | `attempt.since_us`, the start of the first attempt | `may_have_forgotten` |
//! | a delayed first attempt (rare) | false | `attempt.asked_us`, its own start | `may_have_forgotten_retry` |
//!
//! `is_retry` means that the client or a forwarding node has sent the request before, and `is_client_retry` that the
//! client has.

mod content;
mod progress;

use rondo_simulation::{mutant, reached};

pub(super) use content::{differs_in_content, under_stored_id, would_write};
pub(super) use progress::renews_again;
use progress::{RequestProgress, progress};

use super::{Refusal, WriteFacts, answer};
use crate::document::Action;
use crate::{Attempt, BatchProgress, Change, Dot, Metadata, Object, Receipt, Receipts, Updated};

/// The decoded receipts of a row, for the duration of one write. The write consults them, adds its own receipt, and
/// stores them in the row again.
#[derive(Debug)]
pub(super) struct RequestHistory {
    pub(super) receipts: Receipts,
    /// Whether merging the old row's receipts into the new ones would certainly change nothing. A replica that has
    /// exactly the old row can then skip that merge. This is only an optimisation: false is always safe.
    pub(super) includes_old_receipts: bool,
    now_us: u64,
    /// Every replica has seen the receipts from before this time, as far as this node knows. They are *settled*.
    settled_us: u64,
    /// Usually 0. A fallback removes its writes once it has delivered them, and then knows only those with a dot
    /// counter above this. It is always 0 at a replica, and before cluster version 11.
    knows_after: u64,
}

impl RequestHistory {
    /// Loads the receipts that the row still remembers at this time.
    pub(super) fn of(row: &Object, facts: &WriteFacts<'_>) -> Self {
        Self::load(None, row, facts)
    }

    /// Like [`of`](Self::of), but `None` if the row has no receipts and the write will add none.
    pub(super) fn if_needed(row: &Object, change: &Change, facts: &WriteFacts<'_>) -> Option<Self> {
        // Citations are receipts that the client's context carries. `keeps_receipts` is true from cluster version 8 on.
        let brings_receipts = !change.attempt.citations.is_empty();
        let leaves_receipt = change.request_id().is_some() && facts.keeps_receipts(row);
        if !row.has_receipts() && !brings_receipts && !leaves_receipt {
            return None;
        }
        Some(Self::load(Some(change), row, facts))
    }

    /// Decodes the row's receipts, and forgets those that are due. `change` is the write that follows, if it is known.
    fn load(change: Option<&Change>, row: &Object, facts: &WriteFacts<'_>) -> Self {
        let now_us = facts.now_us;
        // `stable` records what every replica has seen. Despite its name, `expired_us` serves here as the time at which
        // that was found, by the slowest member's clock.
        let settled_us = facts.stable.expired_us;

        // Before cluster version 8, a register listed its past writes in its version instead.
        let mut receipts = match row.register() {
            Some(version) if !row.has_receipts() => Receipts::of_past_writes(&version.metadata.past_writes),
            _ => row.receipts(),
        };
        let is_new_request = change.is_some_and(|change| adds_only_new_receipt(change, &receipts));

        let count_before = receipts.iter().count();
        receipts.forget(now_us, settled_us);
        let has_forgotten_old = receipts.iter().count() < count_before;

        // A client can number its requests in a *series*, and then sends them one at a time. So request 8 shows that
        // request 7 is *answered*, and will not be retried by that client. Only the last 4 answered requests keep their
        // receipts. But 128 do while this node keeps hints, because the absent replica may hold another attempt.
        let answered_kept = || if facts.node.keeps_hints() { Receipts::KEPT } else { Receipts::ANSWERED_KEPT };
        let has_forgotten_answered = receipts.forget_answered(answered_kept);

        // The next two lines only decide on the optimisation `includes_old_receipts`. It is off in the rare case that
        // both steps above have forgotten something, because a merge with the old row may then change the receipts:
        //
        // 1. `forget` drops the receipt of request 8 of a series.
        // 2. Nothing shows any more that request 7 is answered, so `forget_answered` keeps its receipt.
        // 3. The old row still has request 8, so a merge with it would drop the receipt of request 7.
        let may_keep_answered = has_forgotten_old && has_forgotten_answered;
        let includes_old_receipts = row.has_receipts() && is_new_request && !may_keep_answered;

        let knows_after = if facts.has_fallback_receipts { facts.knows_after } else { 0 };
        Self { receipts, includes_old_receipts, now_us, settled_us, knows_after }
    }

    /// Returns the receipt of an earlier attempt of the write, if the row has one (V10).
    ///
    /// Fails if the `Idempotency-Key` was used for another request, or if the request is known to be over although its
    /// receipt is gone. It does not look at the horizon.
    pub(super) fn find_receipt(&self, change: &Change, facts: &WriteFacts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id() else { return Ok(None) };
        let Attempt { series, position, fingerprint, .. } = change.attempt;

        // Only a line (one operation) of a batch has a `position`. If the receipts show other positions for this key's
        // lines, the client has sent a different batch under the same `Idempotency-Key`.
        if position.is_some_and(|line| self.receipts.has_other_order(line)) {
            return Err(Refusal::IdempotencyKeyReused);
        }

        if let Some(earlier) = self.receipts.of(id) {
            // Rarely, two different requests have the same id, because it holds only short hashes of the
            // `Idempotency-Key` and the content. The second would get the response of the first, and its increment or
            // its value would be lost. The `fingerprint` is a longer hash that tells them apart.
            return match (earlier.fingerprint, fingerprint) {
                (Some(stored), Some(sent)) if stored != sent => Err(Refusal::IdempotencyKeyReused),
                _ => Ok(Some(earlier)),
            };
        }

        // There is no receipt, which normally means a new request. Three rare cases remain in which it is not.
        //
        // A request is refused if its client has gone on to a later one in its numbered series (V13):
        //
        // 1. Bob's request 7 waits in a frozen node, and his retry succeeds elsewhere.
        // 2. Bob goes on to request 20, and the receipt of request 7 is dropped.
        // 3. The frozen node wakes, and request 7 would undo the later ones.
        if series.is_some_and(|series| self.receipts.has_later_in_series(series)) {
            reached("refused late attempts");
            return Err(Refusal::OutcomeForgotten);
        }

        // The first attempt was applied, but its row is gone: the value was deleted, and then the empty bucket changed
        // its mode. The node remembers the ids of such requests.
        if facts.node.has_ended_request(id) {
            return Err(Refusal::OutcomeForgotten);
        }

        // The first attempt was applied before the bucket was *converted*: rewritten for another mode or N. The new row
        // has *inherited* the request's id, but not its response. The exception (`may_renew_again`) is a TTL renewal
        // that is not marked as a retry. It goes ahead, because a script may use one `Idempotency-Key` for all of them.
        if self.receipts.has_inherited(id) && !change.may_renew_again() {
            reached("retries from before a conversion");
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(None)
    }

    /// Returns the receipt of an earlier attempt, or `None` if the write can safely be applied as a new one.
    ///
    /// Beyond [`find_receipt`](Self::find_receipt), it refuses a retry that might count twice (V12), and a line of a
    /// batch that would take effect after a later line (V16).
    pub(super) fn check_attempt(&self, change: &Change, facts: &WriteFacts<'_>) -> Result<Option<Receipt>, Refusal> {
        let Some(id) = change.request_id() else { return Ok(None) };
        if mutant("recalls no request") {
            return Ok(None);
        }

        let earlier = self.find_receipt(change, facts)?;
        // This refuses a line of a batch that is out of order. It yields true for a line that is certainly new, even if
        // the row has forgotten older receipts, and false for any write outside a batch.
        let is_next_line = earlier.is_none() && self.check_batch_line(id, change)?;

        // The remaining rules apply only to an attempt that is marked as a retry.
        if !change.attempt.is_retry {
            return Ok(earlier);
        }

        let may_count_twice =
            earlier.is_none() && !is_next_line && self.may_have_forgotten(id, change.attempt.since_us, facts);

        // The receipt of a retried request must stay until every replica has seen it. Otherwise an attempt on an absent
        // replica could bring back a value that has been replaced. A row has room for 4,096 such receipts (`is_full`),
        // but a receipt that is already marked as retried needs no further room.
        let is_already_retried = earlier.is_some_and(|earlier| earlier.is_retried);
        let has_room = is_already_retried || !self.receipts.is_full();

        if may_count_twice || !has_room {
            reached("refused retries");
            return Err(Refusal::OutcomeForgotten);
        }
        Ok(earlier)
    }

    /// Checks a line of a batch that has no receipt. The lines on one key must take effect in their order, so it fails
    /// if a later line has taken effect (V16).
    ///
    /// Returns true if the line is certainly new, however old the batch is. Suppose that the row has the receipt of
    /// line 3, and has forgotten nothing after it. Receipts go oldest first, so line 4 would still have one if it had
    /// been applied. This lets the retry of a long batch go on where the first attempt stopped.
    fn check_batch_line(&self, id: u64, change: &Change) -> Result<bool, Refusal> {
        let Attempt { is_client_retry: is_resent, since_us, position, .. } = change.attempt;
        let Some(line) = position else { return Ok(false) };

        match self.receipts.batch_progress(line) {
            // The row has no receipt of this batch.
            BatchProgress::Unknown => Ok(false),
            // It has only receipts of earlier lines. `last_counter` is the dot counter of the last one, and
            // `may_lack_after` is true if the row has forgotten a receipt with a higher counter.
            BatchProgress::Before { last_counter } => Ok(!self.receipts.may_lack_after(id, last_counter)),
            // Its receipts are from another batch with the same `Idempotency-Key`.
            BatchProgress::OtherLines => Err(Refusal::IdempotencyKeyReused),
            // It has the receipt of a later line.
            BatchProgress::Beyond { oldest_us } => {
                reached("overtaken lines");

                // The line is refused either way. `Overtaken` also promises that it was never applied, which is certain
                // only if the row has forgotten nothing since the batch's first attempt. A client's retry says when
                // that began. Otherwise it is assumed to be one retry window (60 s or 5 s) before `oldest_us`, the time
                // of the batch's oldest receipt.
                let since_us = if is_resent { since_us } else { oldest_us.saturating_sub(Receipt::window_us(id)) };
                if self.receipts.may_lack_since(id, since_us) {
                    return Err(Refusal::OutcomeForgotten);
                }
                Err(Refusal::Overtaken)
            }
        }
    }

    /// Whether the row may have forgotten a receipt of this request from `since_us` or later.
    ///
    /// Usually the row's *horizon* decides, the time up to which it has forgotten receipts. `may_lack_since` is true if
    /// the horizon is at or after `since_us`.
    fn may_have_forgotten(&self, id: u64, since_us: u64, facts: &WriteFacts<'_>) -> bool {
        if self.receipts.may_lack_since(id, since_us) {
            return true;
        }

        // The receipt may also have gone with an earlier row of the key:
        //
        // 1. Ann PUTs `a`, and her response is lost. Bob deletes the key.
        // 2. The replicas reap the row, and its horizon goes with it.
        // 3. Ann retries, and `a` would be back.
        //
        // A row is reaped only once every replica has seen its receipts (`settled_us`), and their retry windows (60 s
        // or 5 s) have passed. So all reaped receipts are from before `reapable_us`, which serves as a second horizon.
        //
        // For requests with an `Idempotency-Key` (`is_chosen_by_client`), the store tracks which receipts it has really
        // removed. That often gives an earlier time, which lets more retries go ahead.
        let window_start_us = self.now_us.saturating_sub(Receipt::window_us(id));
        let reapable_us = self.settled_us.min(window_start_us);
        let removed_until_us =
            if Metadata::is_chosen_by_client(id) { facts.node.removed_until_us(reapable_us) } else { reapable_us };
        since_us < removed_until_us
    }

    /// Whether the row may have forgotten the receipt of a retry that has overtaken this delayed *first* attempt. This
    /// is rare, and can happen in a register:
    ///
    /// 1. Ann's first attempt waits, because a transaction has locked the key.
    /// 2. She gives up, and retries through another node. The retry is applied.
    /// 3. The row forgets the receipt of the retry.
    /// 4. The first attempt gets its turn. It is not marked as a retry, and would be applied too.
    pub(super) fn may_have_forgotten_retry(&self, change: &Change, facts: &WriteFacts<'_>) -> bool {
        let id = change.metadata.write_id;
        let asked_us = change.attempt.asked_us;
        // For a register, `asked_us` is when the first node began the client's request, or 0 if that is unknown.
        // Without an `Idempotency-Key`, a client's retry has another id, and cannot be recognised anyway.
        if asked_us == 0 || !Metadata::is_chosen_by_client(id) {
            return false;
        }

        // The horizon alone would refuse too many first attempts, because on a busy key it advances quickly. But the
        // receipt of a retry is kept until every replica has seen it, however busy the key is. Say this request began
        // at 12:00:00. The receipt of its retry would be later, and can be gone in only two ways:
        //
        // - `has_settled_since`: the row may have dropped a retry's receipt from 12:00:00 or later. The row stores the
        //   time of the last such receipt, as `receipts.settled_us()`.
        // - `is_beyond_window`: the whole row may have been reaped. For that, the retry window must have ended at
        //   12:01:00, and every replica must have seen all receipts up to a later time. That time is `self.settled_us`,
        //   which comes from the partition and not from the row.
        let has_settled_since = (asked_us..=self.now_us).contains(&self.receipts.settled_us());
        let is_beyond_window = asked_us.saturating_add(Receipt::window_us(id)) < self.now_us.min(self.settled_us);
        if !has_settled_since && !is_beyond_window {
            return false;
        }

        // The receipt can have gone. Decide as for a retry whose first attempt began at `asked_us`.
        self.may_have_forgotten(id, asked_us, facts)
    }

    /// Whether the row would still have the receipt of any other attempt of the write. A transaction asks this of each
    /// key instead of calling `check_attempt`, because one key that is certain is enough for it.
    pub(super) fn would_remember(&self, change: &Change, facts: &WriteFacts<'_>) -> bool {
        let Attempt { is_retry: is_repeated, since_us, .. } = change.attempt;
        if is_repeated && self.may_have_forgotten(change.metadata.write_id, since_us, facts) {
            return false;
        }
        !self.may_have_forgotten_retry(change, facts)
    }

    /// Records that the write was applied under this dot. `sum` is the result of an addition.
    pub(super) fn record_write(&mut self, change: &Change, dot: Dot, sum: Option<i64>) {
        // A receipt is never dated before its request, even if this clock is behind. A further attempt compares the
        // request's time with the horizon to tell whether the receipt can have been forgotten.
        let mut at_us = self.now_us.max(change.attempt.asked_us);
        if mutant("dates receipts by the leader") {
            at_us = self.now_us;
        }

        let receipt = Receipt { sum, ..Receipt::new(change.metadata.write_id, dot, at_us) };
        self.record(change, receipt);
    }

    /// Completes the receipt with the details of the attempt, and adds it. A write without an id leaves no receipt.
    pub(super) fn record(&mut self, change: &Change, mut receipt: Receipt) {
        let Some(id) = change.request_id() else { return };
        assert_eq!(receipt.id, id, "invariant: a write leaves its own receipt");

        let attempt = &change.attempt;
        receipt.is_retried |= attempt.is_retry;
        receipt.is_resent = attempt.is_client_retry;
        receipt.series = attempt.series;
        receipt.fingerprint = attempt.fingerprint;
        receipt.position = attempt.position;
        receipt.knows_after = self.knows_attempts_after(change, receipt.dot);

        // The write of a bucket's conversion brings the ids of the key's recent requests, which get receipts too.
        if !mutant("converts without the receipts") {
            self.receipts.inherit(&attempt.inherited, receipt.dot, self.now_us);
        }

        // Rare: the request is applied a second time here, and the new version takes the place of the first.
        // `supersede` notes that in the first receipt. Otherwise a merge would see a receipt whose version is missing,
        // conclude that a client has replaced this request's value, and remove the new version too.
        self.receipts.supersede(id, receipt.dot);
        self.receipts.add(receipt);
    }

    /// Computes [`Receipt::knows_after`]: the attempt with this dot knew its node's earlier attempts with counters
    /// above the result. That is 0, meaning all of them, except at a fallback.
    ///
    /// A merge needs this when one node has applied a request twice. If the second attempt knew the first, it was meant
    /// to replace it, and stays. If not, the two are *duplicates*, which go together when a client replaces either:
    ///
    /// 1. A fallback applies Ann's PUT of `a` under the counter 7, delivers it, and forgets its writes up to 9.
    /// 2. Bob replaces `a` with `b` at the replicas.
    /// 3. Ann's retry reaches the fallback, which applies it again. Its receipt gets `knows_after` = 9.
    /// 4. 7 is not above 9, so the attempts are duplicates. Bob has replaced the first, so a merge removes the second
    ///    too, and `b` stays.
    ///
    /// The two rules below lower the result if the fallback did know the earlier attempt after all.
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

        // A blind PUT that has missed a version on another replica is written a second time, on purpose, and must not
        // count as a duplicate of its first write. `first_round` is the dot of that write. If its counter is 7, the
        // result is at most 6, even if the fallback has already delivered and forgotten it.
        if let Some(first_round) = change.findings.first_round
            && first_round.actor == dot.actor
        {
            knows_after = knows_after.min(first_round.counter.saturating_sub(1));
        }
        knows_after
    }

    /// Marks a receipt as retried, so that it stays until every replica has seen it. A further attempt may be on an
    /// absent replica, or wait in a frozen node.
    pub(super) fn record_retry(&mut self, earlier: Receipt) {
        reached("recognised retries");
        if !self.receipts.is_full() {
            self.receipts.add(Receipt { at_us: self.now_us, is_retried: true, ..earlier });
        }
    }

    /// If this write to an eventual bucket was applied before, returns the response for it, and updates the row's
    /// receipts. Returns `None` if the write is to be applied now.
    pub(super) fn replay(
        &mut self,
        row: &mut Object,
        change: &Change,
        facts: &WriteFacts<'_>,
    ) -> Result<Option<Updated>, Refusal> {
        let earlier = self.check_attempt(change, facts)?;
        // A receipt usually means that the request is done. The exceptions are an overwrite that must be written again
        // to replace a version that it has missed, and a renewal that reuses an `Idempotency-Key`.
        let finished = earlier.filter(|earlier| progress(earlier, row, change) == RequestProgress::Done);
        let Some(earlier) = finished else {
            if self.is_other_increment(change) {
                return Err(Refusal::IdempotencyKeyReused);
            }
            return Ok(None);
        };

        // The version with this id has another content, so it belongs to another request.
        if row.written_as(earlier.id).is_some_and(|version| differs_in_content(change, version)) {
            return Err(Refusal::IdempotencyKeyReused);
        }

        // This is a recognised retry, so only the receipts change. A document takes back the old ones that `load` has
        // dropped. They may be the only record that two replicas have applied one increment, which would then count
        // twice. Only an edit may drop them, because it first copies that record into the document.
        if row.is_document() {
            self.receipts = row.receipts();
        }

        if change.attempt.is_retry {
            // A write that stores several versions (`further_versions`) has a receipt for each.
            for version in change.further_versions.iter().flatten() {
                if let Some(receipt) = self.receipts.of(version.metadata.write_id) {
                    self.record_retry(receipt);
                }
            }
            self.record_retry(earlier);
        }

        row.set_receipts(&self.receipts);
        Ok(Some(answer::for_retry(row, change, &earlier, self.now_us)))
    }

    /// Whether the client has sent a different increment under the same `Idempotency-Key`. Other writes detect such
    /// reuse from the stored version, but an increment leaves only its receipt.
    fn is_other_increment(&self, change: &Change) -> bool {
        let is_increment = change.edit.as_ref().is_some_and(|edit| matches!(edit.action, Action::Add(..)));
        is_increment && self.receipts.has_other_content(change.metadata.write_id)
    }
}

/// Whether the write leaves at most its own receipt, and the row has none of its request. This is a condition for the
/// optimisation `includes_old_receipts`.
///
/// `receipts` must be those from before `load` forgets any. A merge with the old row would bring back a forgotten
/// receipt of the same request, as a duplicate of the new one.
fn adds_only_new_receipt(change: &Change, receipts: &Receipts) -> bool {
    let Attempt { citations, inherited, .. } = &change.attempt;
    let brings_others = change.further_versions.is_some() || !citations.is_empty() || !inherited.is_empty();
    !brings_others && receipts.iter().all(|receipt| receipt.id != change.metadata.write_id)
}
