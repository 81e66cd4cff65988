//! Lays the intents of an attempt: the home first (N2), and then the others, without waiting in a circle (N7).

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, Prepare};

use super::{Call, Cause, Ending, Kind, Moment, Phase, Reply, Round, Transaction, TransactionFailure, Turn};
use crate::Now;
use crate::answer::{Failure, Outcome};
use crate::register::RegisterAnswer;

/// What the replies to some prepares show, besides intents. `refused` is about the first such line, and the others about the lowest such key.
#[derive(Default)]
struct Findings {
    is_repeated: bool,
    refused: Option<TransactionFailure>,
    failed: Option<TransactionFailure>,
    locked: Option<usize>,
}

impl Transaction {
    /// Begins an attempt.
    pub(super) fn prepare_home(&mut self, now: Now) -> Turn {
        assert!(self.entries.iter().all(|entry| entry.held.is_none()), "invariant: an attempt begins without intents");
        if now >= self.deadline {
            return Turn::last(Err(TransactionFailure::not_applied(None, Cause::Contended)));
        }
        self.wait_for(0)
    }

    /// Prepares one entry, however long its key is locked.
    fn wait_for(&mut self, entry: usize) -> Turn {
        let holds_higher = !self.held_after(entry).is_empty() && !mutant("waits with higher keys");
        assert!(!holds_higher, "invariant: a transaction that waits holds no higher key (N7)");
        self.ask(Phase::Preparing, vec![entry], |this, entry| Call { waits: true, ..this.prepare(entry) })
    }

    fn prepare(&self, entry: usize) -> Call {
        let (line, home) = (self.entries[entry].operation.clone(), (entry > 0).then(|| self.id_of(0)));
        let prepare = Prepare { line, attempt: self.attempt, home, is_trial: false };
        Call::new(&self.entries[entry].key, Operation::Prepare(Box::new(prepare)))
    }

    pub(super) fn on_prepared(&mut self, replies: Vec<(usize, Reply)>, moment: Moment) -> Turn {
        let Findings { is_repeated, refused, failed, locked } = self.note_prepared(replies);
        if is_repeated {
            reached("repeated transactions");
            return self.abort(Ending::Repeated, moment.now);
        }
        if let Some(refusal) = refused {
            return self.abort(Ending::Refused(refusal), moment.now);
        }
        if let Some(failure) = failed {
            return self.fail(failure);
        }
        if moment.now >= self.deadline {
            let line = locked.map(|entry| self.entries[entry].line);
            return self.fail(TransactionFailure::not_applied(line, Cause::Contended));
        }
        if let Some(entry) = locked {
            return self.give_way(entry);
        }
        let open = Vec::from_iter((0..self.entries.len()).filter(|&entry| self.entries[entry].held.is_none()));
        match self.kind {
            _ if !open.is_empty() => self.ask(Phase::Preparing, open, Self::prepare),
            Kind::Writes => self.commit(false),
            Kind::Checks => self.abort(Ending::Answer(Ok(self.written())), moment.now),
            Kind::Reads => self.read_on(Round::Held(moment.wall_us), Vec::new()),
        }
    }

    fn note_prepared(&mut self, replies: Vec<(usize, Reply)>) -> Findings {
        let mut found = Findings::default();
        for (entry, reply) in replies.into_iter().rev() {
            match reply {
                Ok(RegisterAnswer::Intent(IntentAnswer::Laid(serial))) => self.entries[entry].held = Some(serial),
                Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => found.is_repeated = true,
                Err(Failure::Locked(_)) => found.locked = Some(entry),
                Err(Failure::ConditionFailed { .. } | Failure::NotANumber | Failure::Document(_)) => {
                    let refusal = self.failure(entry, reply, Outcome::NotApplied);
                    found.refused = found.refused.into_iter().chain([refusal]).min_by_key(|refusal| refusal.line);
                }
                // The key may have an intent all the same. No home will ever list it.
                _ => found.failed = Some(self.failure(entry, reply, Outcome::NotApplied)),
            }
        }
        found
    }

    fn give_way(&mut self, locked: usize) -> Turn {
        let higher = self.held_after(locked);
        if higher.is_empty() || mutant("waits with higher keys") {
            return self.wait_for(locked);
        }
        reached("intents given way");
        self.ask_for_step(Phase::GivingWay(locked), higher, &Action::Remove)
    }

    pub(super) fn on_given_way(&mut self, replies: Vec<(usize, Reply)>, locked: usize) -> Turn {
        for (entry, reply) in replies {
            // The next prepare could get the same intent back, and the removal could take effect after the home has listed it.
            if reply.is_err() {
                let failure = self.failure(entry, reply, Outcome::NotApplied);
                return self.fail(failure);
            }
            self.entries[entry].held = None;
        }
        self.wait_for(locked)
    }
}
