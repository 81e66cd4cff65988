//! Makes sure that a refusal is the true answer: no earlier attempt has committed (N8), and no earlier line fails (N11).
//!
//! Keys are taken in the order of their names, so a line can be refused before the others were asked. But a sale that is retried
//! after the stock has run out was made, and has not failed. And programs decide by the line: if a job's key exists and the account
//! is empty by now, the job was done.

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{IntentAnswer, Prepare, Purpose};

use super::retries::{Committer, any_is};
use super::{Call, Entry, Moment, Phase, Reply, Sequel, Transaction, TransactionFailure, TransactionStep};
use crate::answer::{Failure, Outcome};

/// What is still to be asked about a refusal.
#[derive(Clone, Debug)]
pub(super) struct Inquiry {
    refusal: TransactionFailure,
    /// The earlier lines that are not judged yet, in the order of the request.
    trials: Vec<usize>,
    /// The written keys that may know of an earlier attempt.
    witnesses: Vec<usize>,
    /// Whether an intent has already shown that no attempt has committed.
    is_new: bool,
}

impl Transaction {
    /// Ends an attempt of which this line was refused.
    pub(super) fn refuse(&mut self, refusal: TransactionFailure, moment: Moment) -> TransactionStep {
        let is_new = self.is_known_to_be_new();
        let mut trials = self
            .entries_where(|entry| Some(entry.line) < refusal.line && entry.held.is_none() && entry.can_be_refused());
        trials.retain(|_| !mutant("names any refused line"));
        trials.sort_by_key(|&entry| self.entries[entry].line);
        // A key that has refused its line has no receipt, but has not said whether it may have forgotten one.
        let has_told = |entry: &Entry| entry.held.is_some() || is_new && Some(entry.line) == refusal.line;
        let witnesses = self.entries_where(|entry| self.may_be_retry() && entry.writes() && !has_told(entry));
        if mutant("refuses a retry at one key") {
            return self.remove_secondaries(Sequel::End, moment).after(Err(refusal));
        }
        if trials.is_empty() && witnesses.is_empty() {
            let failure = if is_new { refusal } else { self.forgotten() };
            return self.remove_secondaries(Sequel::End, moment).after(Err(failure));
        }
        self.remove_secondaries(Sequel::Inquire(Inquiry { refusal, trials, witnesses, is_new }), moment)
    }

    /// Asks without laying intents. The calls may wait, because the transaction holds no key any more (N7).
    pub(super) fn inquire(&mut self, inquiry: Inquiry) -> TransactionStep {
        if !inquiry.trials.is_empty() {
            reached("trials of earlier lines");
        }
        let trials = inquiry.trials.iter().map(|&entry| self.trial(entry));
        let question = |&entry: &usize| self.question(entry, self.entries[entry].change().attempt.clone());
        let calls = trials.chain(inquiry.witnesses.iter().map(question)).collect();
        self.asked = [&inquiry.trials[..], &inquiry.witnesses].concat();
        self.phase = Phase::Inquiring(inquiry);
        TransactionStep { calls, ..TransactionStep::default() }
    }

    fn trial(&self, entry: usize) -> Call {
        let Entry { key, operation, .. } = &self.entries[entry];
        let trial = Prepare { line: operation.clone(), attempt: self.attempt, primary: None, purpose: Purpose::Trial };
        Call { waits: true, ..Call::new(key, Operation::Prepare(Box::new(trial))) }
    }

    pub(super) fn on_inquired(&mut self, mut replies: Vec<(usize, Reply)>, inquiry: Inquiry) -> TransactionStep {
        if any_is(&replies, IntentAnswer::Repeated) {
            reached("refusals of transactions that had committed");
            return self.recall(Committer::Earlier);
        }
        let testimony = replies.split_off(inquiry.trials.len());
        let is_new = inquiry.is_new || any_is(&testimony, IntentAnswer::New);
        let first_failure = |replies: &[(usize, Reply)], counts: fn(&Failure) -> bool| {
            let (entry, reply) = replies.iter().find(|(_, reply)| reply.as_ref().is_err_and(counts))?;
            Some(self.failure(*entry, reply.clone(), Outcome::NotApplied))
        };
        if let Some(reused) = first_failure(&testimony, |failure| *failure == Failure::IdempotencyKeyReused) {
            return TransactionStep::last(Err(reused));
        }
        if !is_new {
            // A key that has not answered may know more at the next retry.
            let silent = first_failure(&testimony, |failure| *failure != Failure::OutcomeForgotten);
            return TransactionStep::last(Err(silent.unwrap_or_else(|| self.forgotten())));
        }
        // A line that could not be judged fails the transaction too, because it may be the first that does not hold.
        TransactionStep::last(Err(first_failure(&replies, |_| true).unwrap_or(inquiry.refusal)))
    }
}

impl Entry {
    fn can_be_refused(&self) -> bool {
        match &self.operation {
            Operation::Write(change) => change.condition.is_some() || change.context.is_some() || change.edit.is_some(),
            _ => true,
        }
    }
}
