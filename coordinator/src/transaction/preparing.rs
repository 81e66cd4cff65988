//! Lays the intents of an attempt: the primary first (N2), and then the others, without waiting in a circle (N7).

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, Prepare, Purpose};

use super::{Call, Cause, Ending, Kind, Moment, Phase, Reply, Transaction, TransactionFailure, TransactionStep};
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
    /// Lays the intents of an attempt, if it needs any.
    pub(super) fn lock_keys(&mut self, moment: Moment) -> TransactionStep {
        match self.entries.iter().position(|entry| entry.locks) {
            Some(lowest) => {
                self.primary = lowest;
                // The rank (N13). The rest of the number is random, and breaks ties.
                let keys = self.entries_where(|entry| entry.locks).len() as u64;
                self.attempt = (keys << 56) | (self.attempt & (u64::MAX >> 8));
                if self.was_aborted {
                    self.attempt |= Prepare::AFTER_ABORT;
                }
                self.wait_for(lowest)
            }
            None => self.validate(moment),
        }
    }

    /// Prepares one entry, however long its key is locked. But a reader does not wait for its primary.
    fn wait_for(&mut self, entry: usize) -> TransactionStep {
        let holds_higher = !self.held_after(entry).is_empty() && !mutant("waits with higher keys");
        assert!(!holds_higher, "invariant: a transaction that waits holds no higher key (N7)");
        let waits = self.kind == Kind::Writes || entry != self.primary;
        self.ask(Phase::Preparing, vec![entry], |this, entry| Call { waits, ..this.prepare(entry) })
    }

    fn prepare(&self, entry: usize) -> Call {
        let primary = (entry != self.primary).then(|| self.id_of(self.primary));
        let purpose = match self.can_ask_any_key() {
            true => Purpose::Lay { blocks_reads: self.entries.iter().any(|entry| !entry.locks) },
            false => Purpose::LayOrRefuse,
        };
        let prepare = Prepare { line: self.entries[entry].operation.clone(), attempt: self.attempt, primary, purpose };
        let call = Call::new(&self.entries[entry].key, Operation::Prepare(Box::new(prepare)));
        Call { precedence: (entry != self.primary && self.has_precedence()).then_some(self.attempt), ..call }
    }

    /// N13. A transaction that only reads or checks takes locks only after it has met busy writers.
    fn has_precedence(&self) -> bool {
        (self.conflicts > 1 || self.kind != Kind::Writes) && !mutant("gives way for ever")
    }

    pub(super) fn on_prepared(&mut self, replies: Vec<(usize, Reply)>, moment: Moment) -> TransactionStep {
        let had_precedence = self.has_precedence();
        let Findings { is_repeated, refused, failed, locked } = self.note_prepared(replies);
        if is_repeated {
            reached("repeated transactions");
            return self.abort(Ending::Repeated, moment);
        }
        if let Some(refusal) = refused {
            return self.abort(Ending::Refused(refusal), moment);
        }
        if let Some(failure) = failed {
            return self.fail(failure);
        }
        if moment.now >= self.deadline {
            let line = locked.map(|entry| self.entries[entry].line);
            return self.fail(TransactionFailure::not_applied(line, Cause::Contended));
        }
        match locked {
            Some(entry) if entry == self.primary && self.kind != Kind::Writes => return self.probe(),
            // It asks again at once, and this time aborts those in its way.
            Some(_) if self.has_precedence() && !had_precedence => {}
            Some(entry) => return self.give_way(entry),
            None => {}
        }
        let open = self.entries_where(|entry| entry.locks && entry.held.is_none());
        if !open.is_empty() {
            return self.ask(Phase::Preparing, open, Self::prepare);
        }
        if !self.is_known_to_be_new() {
            return self.abort(Ending::Answer(Err(self.forgotten())), moment);
        }
        self.validate(moment)
    }

    fn note_prepared(&mut self, replies: Vec<(usize, Reply)>) -> Findings {
        let mut found = Findings::default();
        for (entry, reply) in replies.into_iter().rev() {
            match reply {
                Ok(RegisterAnswer::Intent(IntentAnswer::Laid(serial))) => {
                    (self.entries[entry].held, self.entries[entry].is_in_doubt) = (Some(serial), false);
                }
                Ok(RegisterAnswer::Intent(IntentAnswer::LaidInDoubt(serial))) => {
                    reached("keys that may have forgotten a transaction");
                    (self.entries[entry].held, self.entries[entry].is_in_doubt) = (Some(serial), true);
                }
                Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => found.is_repeated = true,
                Err(Failure::Locked(_)) => {
                    self.conflicts += usize::from(entry != self.primary);
                    found.locked = Some(entry);
                }
                Err(Failure::ConditionFailed { .. } | Failure::NotANumber | Failure::Document(_)) => {
                    let refusal = self.failure(entry, reply, Outcome::NotApplied);
                    found.refused = found.refused.into_iter().chain([refusal]).min_by_key(|refusal| refusal.line);
                }
                // The key may have an intent all the same. No primary will ever list it.
                _ => found.failed = Some(self.failure(entry, reply, Outcome::NotApplied)),
            }
        }
        found
    }

    fn give_way(&mut self, locked: usize) -> TransactionStep {
        let higher = self.held_after(locked);
        if higher.is_empty() || mutant("waits with higher keys") {
            return self.wait_for(locked);
        }
        reached("intents given way");
        self.ask_for_step(Phase::GivingWay(locked), higher, &Action::Remove)
    }

    pub(super) fn on_given_way(&mut self, replies: Vec<(usize, Reply)>, locked: usize) -> TransactionStep {
        for (entry, reply) in replies {
            // The next prepare could get the same intent back, and the removal could take effect after the primary has listed it.
            if reply.is_err() {
                let failure = self.failure(entry, reply, Outcome::NotApplied);
                return self.fail(failure);
            }
            self.entries[entry].held = None;
        }
        self.wait_for(locked)
    }
}
