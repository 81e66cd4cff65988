//! Finds the first line that is refused (N11).
//!
//! Keys are taken in the order of their names, so a later line can be refused before an earlier one was judged. But programs decide by
//! the line. If a job's key exists and the account is empty by now, the job was done, and has not failed for lack of money.

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{IntentAnswer, Prepare};

use super::{Call, Entry, Phase, Reply, Sequel, Transaction, TransactionFailure, Turn};
use crate::Now;
use crate::answer::Outcome;
use crate::register::RegisterAnswer;

impl Transaction {
    /// Ends an attempt of which this line was refused.
    pub(super) fn refuse(&mut self, refusal: TransactionFailure, now: Now) -> Turn {
        let is_open = |entry: &Entry| Some(entry.line) < refusal.line && entry.held.is_none() && entry.can_be_refused();
        let mut open = Vec::from_iter((0..self.entries.len()).filter(|&entry| is_open(&self.entries[entry])));
        if open.is_empty() || mutant("names any refused line") {
            return self.remove_members(Sequel::End, now).after(Err(refusal));
        }
        open.sort_by_key(|&entry| self.entries[entry].line);
        self.remove_members(Sequel::Try(open, refusal), now)
    }

    /// Has these entries judged without laying intents. They may wait, because the transaction holds no key any more (N7).
    pub(super) fn try_lines(&mut self, entries: Vec<usize>, refusal: TransactionFailure) -> Turn {
        reached("trials of earlier lines");
        self.ask(Phase::Trying(refusal), entries, |this, entry| {
            let Entry { key, operation, .. } = &this.entries[entry];
            let trial = Prepare { line: operation.clone(), attempt: this.attempt, home: None, is_trial: true };
            Call { waits: true, ..Call::new(key, Operation::Prepare(Box::new(trial))) }
        })
    }

    /// A line that could not be judged fails the transaction too, because it may be the first that does not hold.
    pub(super) fn on_tried(&self, replies: Vec<(usize, Reply)>, refusal: TransactionFailure) -> Turn {
        // Another attempt has committed since the refusal, so the keys show its effects.
        let is_repeated = replies.iter().any(|it| matches!(it.1, Ok(RegisterAnswer::Intent(IntentAnswer::Repeated))));
        let earlier = replies.into_iter().find(|(_, reply)| reply.is_err()).filter(|_| !is_repeated);
        Turn::last(Err(earlier.map_or(refusal, |(entry, reply)| self.failure(entry, reply, Outcome::NotApplied))))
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
