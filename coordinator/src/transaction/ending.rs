//! Ends an attempt: by a commit and the steps that follow it, or by an abort.

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::versions::intent::{Action, IntentAnswer};

use super::retries::Committer;
use super::{
    Call, Ending, Moment, Phase, Reply, Sequel, Transaction, TransactionAnswer, TransactionFailure, TransactionStep,
};
use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::register::RegisterAnswer;

/// The pause before a step is repeated without which the outcome would be unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Transaction {
    pub(super) fn commit(&mut self, was_attempted: bool) -> TransactionStep {
        assert!(self.is_known_to_be_new(), "invariant: a request commits once (N8)");
        let is_held = self.entries.iter().all(|entry| entry.held.is_some() || !entry.writes());
        assert!(is_held, "invariant: each write of a commit has its intent (N4)");
        let secondaries = Vec::from_iter(self.held_after(self.primary).into_iter().map(|entry| self.id_of(entry)));
        self.ask(Phase::Committing { was_attempted }, vec![self.primary], |this, primary| {
            let commit = Call::step(&this.id_of(primary), this.id, Action::Commit(secondaries.clone()));
            Call { was_attempted, waits: was_attempted, ..commit }
        })
    }

    pub(super) fn on_commit(&mut self, reply: Reply, was_attempted: bool, moment: Moment) -> TransactionStep {
        let may_have_committed = match &reply {
            Ok(RegisterAnswer::Written { .. }) => {
                reached("transactions committed");
                self.note_result(self.primary, reply);
                return self.apply(self.held_after(self.primary));
            }
            Ok(RegisterAnswer::Intent(IntentAnswer::Gone)) => return self.on_lost_primary(moment),
            // If it was this attempt, its secondaries are applied by now, and the removal does nothing.
            Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => {
                return self.remove_secondaries(Sequel::Recall(Committer::This), moment);
            }
            Err(Failure::OutcomeForgotten) => {
                return self.doubt(self.failure(self.primary, reply, Outcome::Unknown), moment);
            }
            // Some attempt of the request has committed, and has yet to apply its secondaries.
            Err(Failure::Locked(_)) | Ok(_) => true,
            Err(failure) => was_attempted || failure.outcome() == Outcome::Unknown,
        };
        if !may_have_committed {
            let failure = self.failure(self.primary, reply, Outcome::NotApplied);
            return self.fail(failure);
        }
        if moment.now + RETRY_PAUSE >= self.deadline {
            // Only the primary knows what becomes of the secondaries. A request that meets them asks it.
            return TransactionStep::last(Err(self.failure(self.primary, reply, Outcome::Unknown)));
        }
        TransactionStep { pause: RETRY_PAUSE, ..self.commit(true) }
    }

    fn apply(&mut self, secondaries: Vec<usize>) -> TransactionStep {
        if secondaries.is_empty() || mutant("releases the primary early") {
            let release = self.ask_for_step(Phase::Releasing, vec![self.primary], &Action::Remove);
            return release.after(Ok(TransactionAnswer::Written(self.results())));
        }
        if mutant("answers at the commit") {
            return TransactionStep::last(Ok(TransactionAnswer::Written(self.results())));
        }
        self.ask_for_step(Phase::Applying, secondaries, &Action::Apply)
    }

    pub(super) fn on_applied(&mut self, replies: Vec<(usize, Reply)>, now: Now) -> TransactionStep {
        let (failed, applied): (Vec<_>, Vec<_>) = replies.into_iter().partition(|(_, reply)| reply.is_err());
        applied.into_iter().for_each(|(entry, reply)| self.note_result(entry, reply));
        match failed.first() {
            None => self.apply(Vec::new()),
            // The transaction has happened. But a listing could lack a part of it, so it is no success yet (N5).
            Some((entry, reply)) if now + RETRY_PAUSE >= self.deadline => {
                TransactionStep::last(Err(self.failure(*entry, reply.clone(), Outcome::Unknown)))
            }
            Some(_) => {
                TransactionStep { pause: RETRY_PAUSE, ..self.apply(failed.iter().map(|(entry, _)| *entry).collect()) }
            }
        }
    }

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
        self.by_line(self.entries.iter().map(|entry| entry.written.clone()))
    }

    /// Answers with a failure at once, and then removes the intents. No commit of this attempt may be under way.
    pub(super) fn fail(&mut self, failure: TransactionFailure) -> TransactionStep {
        let turn = if self.holds_primary() { self.abort_primary(Ending::Failed) } else { TransactionStep::default() };
        turn.after(Err(failure))
    }

    /// Ends an attempt that has sent no commit.
    pub(super) fn abort(&mut self, ending: Ending, moment: Moment) -> TransactionStep {
        if self.holds_primary() { self.abort_primary(ending) } else { self.conclude(ending, moment) }
    }

    fn abort_primary(&mut self, ending: Ending) -> TransactionStep {
        self.ask_for_step(Phase::Aborting(ending), vec![self.primary], &Action::Abort)
    }

    pub(super) fn on_abort(&mut self, reply: Reply, ending: Ending, moment: Moment) -> TransactionStep {
        match (reply, ending) {
            (_, Ending::Failed) => self.remove_secondaries(Sequel::End, moment),
            (Ok(RegisterAnswer::Intent(IntentAnswer::Removed)), ending) => self.conclude(ending, moment),
            (Ok(_), ending) if mutant("refuses without its primary") => self.conclude(ending, moment),
            (Ok(_), _) => self.on_lost_primary(moment),
            (failed, ending) => {
                let outcome = if matches!(ending, Ending::Repeated) { Outcome::Unknown } else { Outcome::NotApplied };
                let failure = self.failure(self.primary, failed, outcome);
                self.remove_secondaries(Sequel::End, moment).after(Err(failure))
            }
        }
    }

    /// Another request has aborted this attempt.
    fn on_lost_primary(&mut self, moment: Moment) -> TransactionStep {
        self.was_aborted = true;
        self.remove_secondaries(Sequel::BeginAgain, moment)
    }

    fn conclude(&mut self, ending: Ending, moment: Moment) -> TransactionStep {
        match ending {
            Ending::Answer(answer) => self.remove_secondaries(Sequel::End, moment).after(answer),
            Ending::Refused(refusal) => self.refuse(refusal, moment),
            Ending::Repeated => self.remove_secondaries(Sequel::Recall(Committer::Earlier), moment),
            Ending::Invalidated => self.remove_secondaries(Sequel::BeginAgain, moment),
            Ending::Failed => self.remove_secondaries(Sequel::End, moment),
        }
    }

    /// Removes the secondaries of a primary that is gone, or will never commit. If that fails, a request or the sweeper does it (N4).
    pub(super) fn remove_secondaries(&mut self, sequel: Sequel, moment: Moment) -> TransactionStep {
        let secondaries = self.held_after(self.primary);
        if secondaries.is_empty() {
            return self.go_on(sequel, moment);
        }
        self.ask_for_step(Phase::Removing(sequel), secondaries, &Action::Remove)
    }

    pub(super) fn go_on(&mut self, sequel: Sequel, moment: Moment) -> TransactionStep {
        self.entries.iter_mut().for_each(|entry| entry.held = None);
        match sequel {
            Sequel::End => TransactionStep::default(),
            Sequel::Inquire(inquiry) => self.inquire(inquiry),
            Sequel::BeginAgain => self.begin_again(moment),
            Sequel::Recall(committer) => self.recall(committer),
        }
    }
}
