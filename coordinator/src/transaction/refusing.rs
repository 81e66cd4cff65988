//! Decides what the client is told after a line of a transaction was *refused*: its condition or its operation has
//! failed.
//!
//! A transaction evaluates each line, and locks its key by storing an *intent* there. It does so for its lowest key
//! first, and only then for the others. So one line can be refused before the other keys were asked. Reporting that
//! refusal can be wrong in two ways:
//!
//! - The request is a retry, and an earlier attempt has committed (N8). Say a sale takes the last item, and the client
//!   retries it: the stock check now fails, although the sale was made. So the keys that the transaction writes, the
//!   *witnesses*, are asked for the receipt that a commit would have left.
//! - An earlier line fails too (N11). Clients act on the first line that fails: if line 1 finds a job already done, it
//!   does not matter that line 2 finds the account empty. So each earlier line gets a *trial*, which evaluates it
//!   without locking its key.
//!
//! These calls are the *inquiry*. `refuse` plans it, `inquire` makes the calls once the transaction has released its
//! locks, and `on_inquired` gives the answer.
//!
//! A refusal may be reported only if the request is known to be *new*: no earlier attempt has committed. Keys forget
//! old receipts, so a missing receipt is not proof. A witness therefore has three replies: `Repeated` (it has the
//! receipt), `New` (it has none, and cannot have forgotten one), and the failure `OutcomeForgotten`. The first row that
//! applies counts:
//!
//! | finding | the client gets |
//! |---|---|
//! | a witness replies `Repeated` | the results of that commit |
//! | a witness has the idempotency key with other content | that error |
//! | nothing shows that the request is new | a witness's other error, or else "outcome unknown" (`forgotten()`) |
//! | a trial has failed | the failure of the first such line |
//! | otherwise (the usual case) | the original refusal |
//!
//! An *entry* is one line, and is named by its index in `entries`, which is sorted by key. `entry.line` is its position
//! in the request, and `entry.intent` is set if this attempt has evaluated the line and locked its key.

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{IntentAnswer, Prepare, PreparePurpose};

use super::retries::{Committer, any_reply_is};
use super::{
    AfterRemoval, ClockReading, Entry, RegisterCall, Reply, Transaction, TransactionFailure, TransactionPhase,
    TransactionStep,
};
use crate::answer::{Failure, Outcome};

/// What must still be asked before a refusal is final.
#[derive(Clone, Debug)]
pub(super) struct RefusalInquiry {
    refusal: TransactionFailure,
    /// The entries of the earlier lines that are not evaluated yet, in the order of the request.
    trials: Vec<usize>,
    /// The entries of the written keys that may know of an earlier attempt.
    witnesses: Vec<usize>,
    /// Whether it is already known that no attempt has committed: the request cannot be a retry, or a key that has
    /// taken an intent has proved it.
    is_new: bool,
}

impl Transaction {
    /// Ends an attempt in which a line was refused. The intent on its lowest key, the primary, is gone or will never
    /// commit. This removes the other intents, the *secondaries*, and then answers the client or begins an inquiry.
    pub(super) fn refuse(&mut self, refusal: TransactionFailure, moment: ClockReading) -> TransactionStep {
        if mutant("refuses a retry at one key") {
            return self.remove_secondaries_and_answer(Err(refusal), moment);
        }

        // *New* means that no earlier attempt has committed. That is known if the request cannot be a retry, or if a
        // written key, when it took its intent, was sure never to have had the request's receipt.
        let is_new = self.is_known_to_be_new();
        let trials = self.lines_to_try(&refusal);
        let witnesses = self.witnesses_to_ask(&refusal);

        if trials.is_empty() && witnesses.is_empty() {
            // No key is left to ask. Unless the request is known to be new, its outcome is unknown (`forgotten`).
            let failure = if is_new { refusal } else { self.forgotten() };
            return self.remove_secondaries_and_answer(Err(failure), moment);
        }

        let inquiry = RefusalInquiry { refusal, trials, witnesses, is_new };
        self.remove_secondaries(AfterRemoval::Inquire(inquiry), moment)
    }

    /// The entries of the lines before the refused one that could fail too. A line with an intent has already passed.
    fn lines_to_try(&self, refusal: &TransactionFailure) -> Vec<usize> {
        if mutant("names any refused line") {
            return Vec::new();
        }

        let is_earlier = |entry: &Entry| refusal.line.is_some_and(|refused| entry.line < refused);
        let mut trials =
            self.entries_where(|entry| is_earlier(entry) && entry.intent.is_none() && entry.can_be_refused());
        trials.sort_by_key(|&entry| self.entries[entry].line);
        trials
    }

    /// The entries of the written keys that must still be asked for a receipt. A key that has taken an intent has
    /// already replied that it has none.
    fn witnesses_to_ask(&self, refusal: &TransactionFailure) -> Vec<usize> {
        // Only a transaction that writes and has an `Idempotency-Key` can be recognised as a retry. At old cluster
        // versions, the keys cannot be asked either.
        if !self.may_be_retry() {
            return Vec::new();
        }

        // The key that has refused its line has no receipt, or it would have replied `Repeated`. Asking it again could
        // only show whether it may have forgotten one. So it is skipped if the request is already known to be new.
        let is_new = self.is_known_to_be_new();
        let can_skip = |entry: &Entry| is_new && Some(entry.line) == refusal.line;
        self.entries_where(|entry| entry.writes() && entry.intent.is_none() && !can_skip(entry))
    }

    /// Makes the calls of an inquiry, which create no intents. They may wait for locked keys without risking a
    /// deadlock, because the transaction no longer holds any key (N7).
    pub(super) fn inquire(&mut self, inquiry: RefusalInquiry) -> TransactionStep {
        if !inquiry.trials.is_empty() {
            reached("trials of earlier lines");
        }

        let mut calls = Vec::with_capacity(inquiry.trials.len() + inquiry.witnesses.len());
        for &entry in &inquiry.trials {
            calls.push(self.trial_call(entry));
        }
        for &entry in &inquiry.witnesses {
            // This `attempt` says since when the client has been trying, and so how far back the key's receipts must
            // reach. It is unrelated to `self.attempt`, the number that marks this transaction's intents.
            let attempt = self.entries[entry].change().attempt.clone();
            calls.push(self.receipt_call(entry, attempt));
        }

        // `asked` pairs each reply with its entry, so the replies to the trials come first.
        self.asked = [&inquiry.trials[..], &inquiry.witnesses].concat();
        self.phase = TransactionPhase::Inquiring(inquiry);
        TransactionStep { calls, ..TransactionStep::default() }
    }

    /// The call that evaluates a line without locking its key. It waits if another transaction has the key locked.
    fn trial_call(&self, entry: usize) -> RegisterCall {
        let Entry { key, operation, .. } = &self.entries[entry];
        let trial =
            Prepare { line: operation.clone(), attempt: self.attempt, primary: None, purpose: PreparePurpose::Trial };
        RegisterCall { waits: true, ..RegisterCall::new(key, Operation::Prepare(Box::new(trial))) }
    }

    /// Takes the replies to an inquiry, each with the index of its entry, and applies the table at the top.
    pub(super) fn on_inquired(&mut self, replies: Vec<(usize, Reply)>, inquiry: RefusalInquiry) -> TransactionStep {
        if any_reply_is(&replies, IntentAnswer::Repeated) {
            reached("refusals of transactions that had committed");
            // `recall` fetches the results of that commit, which the receipts hold, and answers with them.
            return self.recall(Committer::Earlier);
        }

        let failure = self.final_refusal(&replies, inquiry);
        TransactionStep::last(Err(failure))
    }

    /// The failure for the client, given that no key has the request's receipt.
    fn final_refusal(&self, replies: &[(usize, Reply)], inquiry: RefusalInquiry) -> TransactionFailure {
        let (of_trials, of_witnesses) = replies.split_at(inquiry.trials.len());

        // A witness has a receipt with the same idempotency key, but for other content.
        if let Some(reused) = self.first_failure(of_witnesses, |failure| *failure == Failure::IdempotencyKeyReused) {
            return reused;
        }

        // No key can rule out that an earlier attempt has committed. If a key has failed to reply, that failure is
        // reported, because the key may know more at the next retry.
        let is_new = inquiry.is_new || any_reply_is(of_witnesses, IntentAnswer::New);
        if !is_new {
            let unanswered = self.first_failure(of_witnesses, |failure| *failure != Failure::OutcomeForgotten);
            return unanswered.unwrap_or_else(|| self.forgotten());
        }

        // Any failure of a trial counts. A line that could not be evaluated may be the first one whose condition fails.
        self.first_failure(of_trials, |_| true).unwrap_or(inquiry.refusal)
    }

    /// The first failure among the replies for which `counts` is true, as a failure of the transaction.
    fn first_failure(&self, replies: &[(usize, Reply)], counts: fn(&Failure) -> bool) -> Option<TransactionFailure> {
        let (entry, reply) = replies.iter().find(|(_, reply)| reply.as_ref().is_err_and(counts))?;
        Some(self.failure(*entry, reply.clone(), Outcome::NotApplied))
    }
}

impl Entry {
    /// Whether the line can fail because of what its key holds. Only a write without a condition, a context or a
    /// document edit cannot.
    fn can_be_refused(&self) -> bool {
        match &self.operation {
            Operation::Write(change) => change.condition.is_some() || change.context.is_some() || change.edit.is_some(),
            _ => true,
        }
    }
}
