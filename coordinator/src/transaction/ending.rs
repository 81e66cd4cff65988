//! Ends an attempt: by a commit and the steps that follow it, or by an abort.

use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, IntentId, Serial};

use super::{Call, Ending, Phase, Reply, Sequel, Transaction, TransactionAnswer, TransactionFailure, Turn};
use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::register::RegisterAnswer;

/// The pause before a step is repeated without which the outcome would be unknown.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Transaction {
    pub(super) fn commit(&mut self, was_attempted: bool) -> Turn {
        let members = Vec::from_iter((1..self.entries.len()).map(|entry| self.id_of(entry)));
        self.ask(Phase::Committing { was_attempted }, vec![0], |this, home| {
            let commit = Call::step(&this.id_of(home), this.id, Action::Commit(members.clone()));
            Call { was_attempted, waits: was_attempted, ..commit }
        })
    }

    pub(super) fn on_commit(&mut self, reply: Reply, was_attempted: bool, now: Now) -> Turn {
        let may_have_committed = match &reply {
            Ok(RegisterAnswer::Written { .. }) => {
                reached("transactions committed");
                self.note_result(0, reply);
                return self.apply(self.held_after(0));
            }
            Ok(RegisterAnswer::Intent(IntentAnswer::Gone)) => return self.remove_members(Sequel::BeginAgain, now),
            // If it was this attempt, its members are applied by now, and the removal does nothing.
            Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => return self.remove_members(Sequel::Recall, now),
            Err(Failure::OutcomeForgotten) => {
                let failure = self.failure(0, reply, Outcome::Unknown);
                // The home is gone, so no intent that is left counts.
                return self.remove_members(Sequel::End, now).after(Err(failure));
            }
            // Some attempt of the request has committed, and has yet to apply its members.
            Err(Failure::Locked(_)) | Ok(_) => true,
            Err(failure) => was_attempted || failure.outcome() == Outcome::Unknown,
        };
        if !may_have_committed {
            let failure = self.failure(0, reply, Outcome::NotApplied);
            return self.fail(failure);
        }
        if now + RETRY_PAUSE >= self.deadline {
            // Only the home knows what becomes of the members. A request that meets them asks it.
            return Turn::last(Err(self.failure(0, reply, Outcome::Unknown)));
        }
        Turn { pause: RETRY_PAUSE, ..self.commit(true) }
    }

    fn apply(&mut self, members: Vec<usize>) -> Turn {
        if members.is_empty() || mutant("releases the home early") {
            let release = self.ask_for_step(Phase::Releasing, vec![0], &Action::Remove);
            return release.after(Ok(self.written()));
        }
        if mutant("answers at the commit") {
            return Turn::last(Ok(self.written()));
        }
        self.ask_for_step(Phase::Applying, members, &Action::Apply)
    }

    pub(super) fn on_applied(&mut self, replies: Vec<(usize, Reply)>, now: Now) -> Turn {
        let (failed, applied): (Vec<_>, Vec<_>) = replies.into_iter().partition(|(_, reply)| reply.is_err());
        applied.into_iter().for_each(|(entry, reply)| self.note_result(entry, reply));
        match failed.first() {
            None => self.apply(Vec::new()),
            // The transaction has happened. But a listing could lack a part of it, so it is no success yet (N5).
            Some((entry, reply)) if now + RETRY_PAUSE >= self.deadline => {
                Turn::last(Err(self.failure(*entry, reply.clone(), Outcome::Unknown)))
            }
            Some(_) => Turn { pause: RETRY_PAUSE, ..self.apply(failed.iter().map(|(entry, _)| *entry).collect()) },
        }
    }

    fn note_result(&mut self, entry: usize, reply: Reply) {
        let entry = &mut self.entries[entry];
        if let Ok(RegisterAnswer::Written { write, sum }) = reply
            && !matches!(entry.operation, Operation::Check(_))
        {
            entry.written = Some(WriteAnswer { sum, ..write });
        }
    }

    pub(super) fn written(&self) -> TransactionAnswer {
        TransactionAnswer::Written(self.by_line(self.entries.iter().map(|entry| entry.written.clone())))
    }

    /// Answers with a failure at once, and then removes the intents. No commit of this attempt may be under way.
    pub(super) fn fail(&mut self, failure: TransactionFailure) -> Turn {
        let turn = match self.entries[0].held {
            Some(_) => self.abort_home(Ending::Failed),
            None => Turn::default(),
        };
        turn.after(Err(failure))
    }

    /// Ends an attempt that has sent no commit.
    pub(super) fn abort(&mut self, ending: Ending, now: Now) -> Turn {
        match self.entries[0].held {
            Some(_) => self.abort_home(ending),
            // The home itself has ended it. Its leader has looked at the receipts and at the value in one step.
            None => self.conclude(ending, now),
        }
    }

    pub(super) fn abort_home(&mut self, ending: Ending) -> Turn {
        self.ask_for_step(Phase::Aborting(ending), vec![0], &Action::Abort)
    }

    pub(super) fn on_abort(&mut self, reply: Reply, ending: Ending, now: Now) -> Turn {
        match (reply, ending) {
            (_, Ending::Failed) => self.remove_members(Sequel::End, now),
            (Ok(RegisterAnswer::Intent(IntentAnswer::Removed)), ending) => self.conclude(ending, now),
            (Ok(_), ending) if mutant("refuses without its home") => self.conclude(ending, now),
            (Ok(_), _) => self.remove_members(Sequel::BeginAgain, now),
            (failed, ending) => {
                let outcome = if matches!(ending, Ending::Repeated) { Outcome::Unknown } else { Outcome::NotApplied };
                let failure = self.failure(0, failed, outcome);
                self.remove_members(Sequel::End, now).after(Err(failure))
            }
        }
    }

    fn conclude(&mut self, ending: Ending, now: Now) -> Turn {
        match ending {
            Ending::Answer(answer) => self.remove_members(Sequel::End, now).after(answer),
            Ending::Refused(refusal) => self.refuse(refusal, now),
            Ending::Repeated => self.remove_members(Sequel::Recall, now),
            Ending::Failed => self.remove_members(Sequel::End, now),
        }
    }

    /// Removes the members of a home that is gone, or will never commit. If that fails, a request or the sweeper does it (N4).
    pub(super) fn remove_members(&mut self, sequel: Sequel, now: Now) -> Turn {
        let members = self.held_after(0);
        if members.is_empty() {
            return self.go_on(sequel, now);
        }
        self.ask_for_step(Phase::Removing(sequel), members, &Action::Remove)
    }

    pub(super) fn go_on(&mut self, sequel: Sequel, now: Now) -> Turn {
        self.entries.iter_mut().for_each(|entry| entry.held = None);
        match sequel {
            Sequel::End => Turn::default(),
            Sequel::Try(entries, refusal) => self.try_lines(entries, refusal),
            Sequel::BeginAgain => {
                reached("transactions begun again");
                (self.attempt, self.restarts) = (self.attempt.wrapping_add(1), self.restarts + 1);
                self.prepare_home(now)
            }
            Sequel::Recall => {
                let writes = |entry: &usize| !matches!(self.entries[*entry].operation, Operation::Check(_));
                let writes = Vec::from_iter((0..self.entries.len()).filter(writes));
                if writes.is_empty() {
                    return Turn::last(Ok(self.written()));
                }
                self.ask(Phase::Recalling, writes, |this, entry| {
                    let id = IntentId { key: this.entries[entry].key.clone(), serial: Serial::default() };
                    Call { generation: None, ..Call::step(&id, this.id, Action::Recall) }
                })
            }
        }
    }

    /// The transaction has taken effect, whether or not its keys still know their results.
    pub(super) fn on_recalled(&mut self, replies: Vec<(usize, Reply)>) -> Turn {
        replies.into_iter().for_each(|(entry, reply)| self.note_result(entry, reply));
        Turn::last(Ok(self.written()))
    }
}
