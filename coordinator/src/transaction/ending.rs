//! Ends one attempt of a transaction, by a commit or by an abort.
//!
//! By now, the attempt has locked its keys with *intents*, which hold the new values. The intent on the lowest key, the
//! *primary*, records the decision. The others are *secondaries*. A transaction on the keys `a`, `b` and `c` ends in
//! one of two ways:
//!
//! ```text
//! commit:  Commit a  ->  Apply b and c   ->  answer the client, and Remove a
//! abort:   Abort a   ->  Remove b and c  ->  an answer, more calls, or another attempt (see `finish_abort`)
//! ```
//!
//! To *apply* an intent makes its value the key's value, and leaves a receipt of the request there. The commit does
//! that for the primary, but `a` stays locked until it is removed (*released*), so that `b` and `c` can look up the
//! decision.
//!
//! A client's request can have several *attempts*, each with its own intents: this coordinator may start over, and a
//! retry by the client may be running on another node. Besides, any request that meets an intent may abort an undecided
//! primary, or complete a committed transaction. So each reply can show that another node was quicker.
//!
//! There are two ways to end without a commit:
//!
//! | method | when | the client is answered |
//! |---|---|---|
//! | `fail` | A call has failed, as with an unreachable replica. | at once |
//! | `abort` | The result depends on what was read, as with a failed condition. | after the abort of the primary |
//!
//! An *entry* is one line of the transaction, and is named by its index in `entries`, which is sorted by key. Its
//! `intent` is set while this attempt has one on the key, and `primary` is the index of the primary's entry.
//!
//! Most methods return a `TransactionStep`: the calls on registers that the driver makes next, and possibly the
//! client's answer. `act_on_intents` makes such a step, with one call for each of some entries. It also sets the phase,
//! which decides where the replies go:
//!
//! ```text
//! Committing -> on_commit     Applying -> on_applied     Aborting -> on_abort     Removing -> on_removed
//! ```

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::versions::intent::{Action, IntentAnswer, IntentId};

use super::retries::Committer;
use super::{
    AbortReason, AfterRemoval, ClockReading, RegisterCall, Reply, Transaction, TransactionAnswer, TransactionFailure,
    TransactionPhase, TransactionResult, TransactionStep,
};
use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::register::RegisterAnswer;

/// The pause before a commit or an apply is retried. Without the retry, the outcome would be unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Transaction {
    /// Sends the first commit of this attempt.
    pub(super) fn commit(&mut self) -> TransactionStep {
        let call = self.commit_call();
        self.send_commit(call)
    }

    /// Sends the commit again, after a call that may have carried it out.
    ///
    /// `was_attempted` is about that earlier call, and not about another attempt of the request. With `waits`, the call
    /// waits if another transaction has locked the key by now, instead of failing.
    fn retry_commit(&mut self) -> TransactionStep {
        let call = RegisterCall { was_attempted: true, waits: true, ..self.commit_call() };
        self.send_commit(call).with_pause(RETRY_PAUSE)
    }

    fn commit_call(&self) -> RegisterCall {
        // The caller has made sure of both. The request is *known to be new* if it needs no check for a retry, or if
        // one of its written keys has shown that no earlier attempt has committed.
        assert!(self.is_known_to_be_new(), "invariant: a request commits once (N8)");
        let is_prepared = self.entries.iter().all(|entry| entry.intent.is_some() || !entry.writes());
        assert!(is_prepared, "invariant: each write of a commit has its intent (N4)");

        let secondaries: Vec<IntentId> = self.secondaries().into_iter().map(|entry| self.intent_id(entry)).collect();
        RegisterCall::on_intent(&self.intent_id(self.primary), self.write_id, Action::Commit(secondaries))
    }

    fn send_commit(&mut self, call: RegisterCall) -> TransactionStep {
        self.phase = TransactionPhase::Committing { was_attempted: call.was_attempted };
        // The entries whose replies are awaited.
        self.asked = vec![self.primary];
        TransactionStep { calls: vec![call], ..TransactionStep::default() }
    }

    /// The entries that have an intent, except the primary. They all come after it, because it has the lowest key of
    /// them.
    fn secondaries(&self) -> Vec<usize> {
        self.intents_above(self.primary)
    }

    /// Handles the reply to a commit. `was_attempted` is true if an earlier call may have carried out the same commit.
    pub(super) fn on_commit(&mut self, reply: Reply, was_attempted: bool, moment: ClockReading) -> TransactionStep {
        match &reply {
            // The usual case. All other arms are for races and failures.
            Ok(RegisterAnswer::Written { .. }) => {
                reached("transactions committed");
                self.note_result(self.primary, reply);
                self.apply(self.secondaries())
            }
            // The primary is gone and has left no receipt, so another request has aborted it.
            Ok(RegisterAnswer::Intent(IntentAnswer::Gone)) => self.on_lost_primary(moment),
            // The primary is gone, but its key has the receipt of a commit, so the request has committed completely. If
            // that was another attempt, this one's secondaries are left over, and must be removed. If it was this
            // attempt, they are applied, and the removal does nothing. In both cases, the results are then *recalled*
            // from the keys' receipts.
            Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => {
                self.remove_secondaries(AfterRemoval::Recall(Committer::This), moment)
            }
            Err(Failure::OutcomeForgotten) => {
                // The primary is gone, and its key may have discarded the receipt that would show a commit. Ask the
                // other written keys for theirs. If none knows, the client gets `failure`.
                let failure = self.failure(self.primary, reply, Outcome::Unknown);
                self.look_for_commit_receipts(failure, moment)
            }
            // `Locked` means that the key has the committed primary of some attempt of this request, whose secondaries
            // may not be applied yet. The retry waits for that. Any other successful reply is unexpected, and proves
            // nothing.
            Err(Failure::Locked(_)) | Ok(_) => self.on_uncertain_commit(reply, moment.now),
            // This call or an earlier one may have committed the primary.
            Err(failure) if was_attempted || failure.outcome() == Outcome::Unknown => {
                self.on_uncertain_commit(reply, moment.now)
            }
            // The call was the first, and has certainly not committed.
            Err(_) => self.fail_at(self.primary, reply),
        }
    }

    /// Retries a commit that may have taken effect, for as long as there is time.
    fn on_uncertain_commit(&mut self, reply: Reply, now: Now) -> TransactionStep {
        if self.has_time_to_retry(now) {
            return self.retry_commit();
        }

        // The secondaries stay, because only the primary knows what becomes of them. A request that meets one of them
        // asks the primary.
        let failure = self.failure(self.primary, reply, Outcome::Unknown);
        TransactionStep::last(Err(failure))
    }

    fn has_time_to_retry(&self, now: Now) -> bool {
        now + RETRY_PAUSE < self.deadline
    }

    /// Applies these secondaries of a committed transaction.
    fn apply(&mut self, secondaries: Vec<usize>) -> TransactionStep {
        if secondaries.is_empty() {
            return self.answer_and_release();
        }
        // Each `mutant` is a deliberate defect, which only the simulator can turn on.
        if mutant("releases the primary early") {
            return self.answer_and_release();
        }
        if mutant("answers at the commit") {
            return TransactionStep::last(Ok(TransactionAnswer::Written(self.results())));
        }

        self.act_on_intents(TransactionPhase::Applying, secondaries, &Action::Apply)
    }

    fn answer_and_release(&mut self) -> TransactionStep {
        let release = self.act_on_intents(TransactionPhase::Releasing, vec![self.primary], &Action::Remove);
        release.with_answer(Ok(TransactionAnswer::Written(self.results())))
    }

    /// Answers the client if all secondaries are applied, and otherwise retries those that have failed.
    pub(super) fn on_applied(&mut self, replies: Vec<(usize, Reply)>, now: Now) -> TransactionStep {
        let mut failed = Vec::new();
        for (entry, reply) in replies {
            if reply.is_ok() {
                self.note_result(entry, reply);
            } else {
                failed.push((entry, reply));
            }
        }

        let Some((first_failed, reply)) = failed.first() else { return self.answer_and_release() };

        // The transaction has committed, but a listing could still show the old value of an unapplied key. So success
        // is reported only once all secondaries are applied (N5).
        if !self.has_time_to_retry(now) {
            let failure = self.failure(*first_failed, reply.clone(), Outcome::Unknown);
            return TransactionStep::last(Err(failure));
        }

        let unapplied = failed.iter().map(|(entry, _)| *entry).collect();
        self.apply(unapplied).with_pause(RETRY_PAUSE)
    }

    /// Keeps the result of an entry's write for the client, if the reply has one.
    pub(super) fn note_result(&mut self, entry: usize, reply: Reply) {
        let entry = &mut self.entries[entry];
        if let Ok(RegisterAnswer::Written { write, sum }) = reply
            && entry.writes()
        {
            entry.written = Some(WriteAnswer { sum, ..write });
        }
    }

    /// The result of each line, as far as it is known.
    pub(super) fn results(&self) -> Vec<Option<WriteAnswer>> {
        self.in_line_order(self.entries.iter().map(|entry| entry.written.clone()))
    }

    /// Answers with a failure at once, and then removes the intents. No commit of this attempt may be under way.
    ///
    /// This is for failures that do not depend on what the attempt has read, such as an unreachable replica. For all
    /// other ends without a commit, see `abort`.
    pub(super) fn fail(&mut self, failure: TransactionFailure) -> TransactionStep {
        if !self.holds_primary() {
            return TransactionStep::last(Err(failure));
        }
        self.abort_primary(AbortReason::Failed).with_answer(Err(failure))
    }

    /// [Fails](Self::fail) the transaction because the call for this entry has got this reply.
    pub(super) fn fail_at(&mut self, entry: usize, reply: Reply) -> TransactionStep {
        let failure = self.failure(entry, reply, Outcome::NotApplied);
        self.fail(failure)
    }

    /// Ends an attempt that has sent no commit, with an answer that depends on what it has read, such as a failed
    /// condition, or with another attempt.
    ///
    /// Unlike `fail`, it answers only after the abort of the primary. If that abort still finds the primary, the
    /// attempt has held its locks throughout, so what it has read is valid (N9).
    pub(super) fn abort(&mut self, reason: AbortReason, moment: ClockReading) -> TransactionStep {
        if self.holds_primary() { self.abort_primary(reason) } else { self.finish_abort(reason, moment) }
    }

    fn abort_primary(&mut self, reason: AbortReason) -> TransactionStep {
        self.act_on_intents(TransactionPhase::Aborting(reason), vec![self.primary], &Action::Abort)
    }

    /// Handles the reply to the abort of the primary.
    pub(super) fn on_abort(&mut self, reply: Reply, reason: AbortReason, moment: ClockReading) -> TransactionStep {
        // The abort comes from `fail`. The client already has its answer, so the reply does not matter.
        if matches!(reason, AbortReason::Failed) {
            return self.remove_secondaries(AfterRemoval::End, moment);
        }

        match reply {
            // The usual case: the primary was still there.
            Ok(RegisterAnswer::Intent(IntentAnswer::Removed)) => self.finish_abort(reason, moment),
            // Another request has already aborted the primary. The keys were then unlocked and may have changed, so the
            // attempt's reads and refusals do not count (N9).
            Ok(_) => {
                if mutant("refuses without its primary") {
                    return self.finish_abort(reason, moment);
                }
                self.on_lost_primary(moment)
            }
            Err(_) => {
                // It is unknown whether the locks have held, so the client gets this error instead. This attempt has
                // changed nothing. But if an earlier one has committed, the client must not be told `NotApplied`.
                let has_committed_before = matches!(reason, AbortReason::AlreadyCommitted);
                let outcome = if has_committed_before { Outcome::Unknown } else { Outcome::NotApplied };
                let failure = self.failure(self.primary, reply, outcome);
                self.remove_secondaries_and_answer(Err(failure), moment)
            }
        }
    }

    /// Starts over after another request has aborted this attempt.
    fn on_lost_primary(&mut self, moment: ClockReading) -> TransactionStep {
        // `was_aborted` raises the priority of the next attempt against other transactions.
        self.was_aborted = true;
        self.remove_secondaries(AfterRemoval::BeginAgain, moment)
    }

    /// Continues an abort once the attempt has no primary.
    fn finish_abort(&mut self, reason: AbortReason, moment: ClockReading) -> TransactionStep {
        match reason {
            // The attempt has an answer that needs no commit, such as the result of a transaction that only reads.
            AbortReason::Answer(answer) => self.remove_secondaries_and_answer(answer, moment),
            // A line's condition has failed. Before the client is told, `refuse` checks that no earlier attempt has
            // committed, and that no earlier line fails too.
            AbortReason::Refused(refusal) => self.refuse(refusal, moment),
            // A key has the receipt of an earlier attempt, so the client gets the results of that attempt.
            AbortReason::AlreadyCommitted => self.remove_secondaries(AfterRemoval::Recall(Committer::Earlier), moment),
            // A key that the attempt has read without a lock has changed, or another transaction holds it.
            AbortReason::Invalidated => self.remove_secondaries(AfterRemoval::BeginAgain, moment),
            AbortReason::Failed => self.remove_secondaries(AfterRemoval::End, moment),
        }
    }

    /// Ends the transaction. The answer does not wait for the removal.
    pub(super) fn remove_secondaries_and_answer(
        &mut self,
        answer: TransactionResult,
        moment: ClockReading,
    ) -> TransactionStep {
        self.remove_secondaries(AfterRemoval::End, moment).with_answer(answer)
    }

    /// Removes the secondaries of a primary that is gone, or will never commit. If a removal fails, a later request on
    /// that key or the node's background sweeper removes the intent (N4).
    pub(super) fn remove_secondaries(&mut self, next: AfterRemoval, moment: ClockReading) -> TransactionStep {
        let secondaries = self.secondaries();
        if secondaries.is_empty() {
            return self.on_removed(next, moment);
        }

        self.act_on_intents(TransactionPhase::Removing(next), secondaries, &Action::Remove)
    }

    /// Continues with `next`, once the removal of the secondaries has succeeded or failed.
    pub(super) fn on_removed(&mut self, next: AfterRemoval, moment: ClockReading) -> TransactionStep {
        for entry in &mut self.entries {
            entry.intent = None;
        }

        match next {
            // No further calls. The client has been answered already, or the caller adds the answer.
            AfterRemoval::End => TransactionStep::default(),
            // Make the calls that `refuse` needs to confirm a failed condition.
            AfterRemoval::Inquire(inquiry) => self.inquire(inquiry),
            AfterRemoval::BeginAgain => self.restart(moment),
            // Collect the results of a commit from the receipts of the written keys.
            AfterRemoval::Recall(committer) => self.recall(committer),
        }
    }
}
