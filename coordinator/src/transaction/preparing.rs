//! Locks the keys of one attempt of a transaction.
//!
//! To *prepare* a line is to have its key's leader evaluate it and store the result as an intent, which locks the key.
//! The lowest key is prepared first, and its intent is the *primary*, which records whether the transaction commits
//! (N2). The other keys are then prepared concurrently.
//!
//! Suppose that a transaction has locked `a` and `c`, and finds that another one holds `b`. It *gives way*: it removes
//! its intent from `c`, waits for `b`, and then prepares `c` again. No transaction waits while it holds a higher key,
//! so there can be no deadlock (N7).
//!
//! But a transaction with many keys could give way for ever, because one of them is always locked. So once it has found
//! a locked secondary twice, it has *precedence*: it aborts the holders that have a lower *rank* (N13). A transaction
//! ranks higher if it was aborted before, and otherwise if it locks more keys.
//!
//! If no key is locked by another transaction, the path is short:
//!
//! 1. `lock_keys` prepares the primary.
//! 2. `on_prepared` gets the reply, and prepares the other keys, the *secondaries*.
//! 3. `on_prepared` gets their replies, and calls `validate`. That reads the keys that were left unlocked, and commits.
//!
//! An *entry* is one line of the transaction, and is named by its index in `entries`, which is sorted by key. Most
//! methods return a `TransactionStep`: the calls on registers that the driver makes next, usually one for each of some
//! entries (`call_each`). Their replies arrive together, in `on_prepared` or `on_given_way`.

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, Prepare, PreparePurpose};

use super::{
    AbortReason, Cause, ClockReading, RegisterCall, Reply, Transaction, TransactionFailure, TransactionKind,
    TransactionPhase, TransactionStep,
};
use crate::answer::{Failure, Outcome};
use crate::register::RegisterAnswer;

/// The number of low bits of an attempt number that are random.
const RANDOM_BITS: u32 = 56;
const RANDOM_MASK: u64 = (1 << RANDOM_BITS) - 1;

/// What has kept some prepares from laying their intents.
#[derive(Default)]
struct PrepareSetbacks {
    /// Whether a key has the receipt of the request, which shows that an earlier attempt has committed.
    has_committed_before: bool,
    /// The failure of the first line whose condition or operation was refused.
    refused: Option<TransactionFailure>,
    /// The failure of the lowest key whose call has failed.
    failed: Option<TransactionFailure>,
    /// The entry of the lowest key that another transaction holds.
    locked: Option<usize>,
}

impl Transaction {
    /// Begins to lay the intents of an attempt, on the entries whose `locks` is set.
    ///
    /// `locks` is set for every write. A check or a read normally leaves its key unlocked, and `validate` reads it.
    /// Such a key is locked only if it could not be validated, usually because it kept changing in an earlier attempt.
    pub(super) fn lock_keys(&mut self, moment: ClockReading) -> TransactionStep {
        let Some(lowest) = self.entries.iter().position(|entry| entry.locks) else { return self.validate(moment) };

        self.primary = lowest;
        self.set_rank();
        self.wait_for(lowest)
    }

    /// Encodes the transaction's rank in `attempt`, which is not a count but the id that its intents carry. A higher id
    /// has the higher rank (N13). From the highest bit down, it holds whether the transaction was aborted before, the
    /// number of locked keys, and random bits that break ties.
    fn set_rank(&mut self) {
        let locked_keys = self.entries.iter().filter(|entry| entry.locks).count() as u64;
        self.attempt = (locked_keys << RANDOM_BITS) | (self.attempt & RANDOM_MASK);

        if self.was_aborted {
            self.attempt |= Prepare::AFTER_ABORT;
        }
    }

    /// Prepares one entry, and lets the driver wait if another transaction holds the key (`waits`).
    ///
    /// The caller must have no intent on a higher key: either it has none yet, or it has given way. Prepares that are
    /// sent from elsewhere never wait. They fail with `Locked`, unless they have precedence over the holder.
    fn wait_for(&mut self, entry: usize) -> TransactionStep {
        if !mutant("waits with higher keys") {
            let holds_higher = !self.intents_above(entry).is_empty();
            assert!(!holds_higher, "invariant: a transaction that waits holds no higher key (N7)");
        }

        let waits = !self.is_readers_primary(entry);
        self.call_each(TransactionPhase::Preparing, vec![entry], |this, entry| RegisterCall {
            waits,
            ..this.prepare_call(entry)
        })
    }

    /// Whether this entry is the primary of a *reader*, a transaction that only reads or checks. A reader does not wait
    /// for that key, because its holder may be another reader, whose locks it can share.
    fn is_readers_primary(&self, entry: usize) -> bool {
        entry == self.primary && self.kind != TransactionKind::Writes
    }

    fn prepare_call(&self, entry: usize) -> RegisterCall {
        let is_secondary = entry != self.primary;
        let primary = if is_secondary { Some(self.intent_id(self.primary)) } else { None };

        // A retried transaction must not commit twice. A commit leaves a *receipt* on each written key, but keys
        // discard old receipts, and are then *in doubt*. With `Lay`, a key takes the intent and reports its doubt. That
        // needs cluster version 10 (`can_ask_any_key`). With the older `LayOrRefuse`, the primary's key refuses if in
        // doubt.
        let purpose = if self.can_ask_any_key() {
            // A transaction with unlocked keys takes effect when it validates them, which is before its commit. A read
            // between the two must not return the old values, so it has to wait for the intents (N12).
            let has_unlocked_keys = self.entries.iter().any(|entry| !entry.locks);
            PreparePurpose::Lay { blocks_reads: has_unlocked_keys }
        } else {
            PreparePurpose::LayOrRefuse
        };

        let prepare = Prepare { line: self.entries[entry].operation.clone(), attempt: self.attempt, primary, purpose };
        let mut call = RegisterCall::new(&self.entries[entry].key, Operation::Prepare(Box::new(prepare)));
        // `attempt` also serves as the rank.
        if is_secondary && self.has_precedence() {
            call.precedence = Some(self.attempt);
        }
        call
    }

    /// Whether this transaction may abort those of a lower rank that hold its keys (N13).
    fn has_precedence(&self) -> bool {
        if mutant("gives way for ever") {
            return false;
        }

        // A transaction that only reads or checks has precedence at once. It takes locks only after it has already met
        // busy writers.
        let is_reader = self.kind != TransactionKind::Writes;
        // `conflicts` counts how often this attempt has found a secondary's key locked.
        is_reader || self.conflicts > 1
    }

    /// Handles the replies to some prepares, each with its entry, and decides what follows.
    ///
    /// An attempt can end here in two ways, which both remove its intents:
    ///
    /// - `fail` answers the client at once. It is for failures such as an unreachable replica.
    /// - `abort` is for answers that depend on what the attempt has read, such as a false condition. It answers only
    ///   after it has found the primary still there, which proves that the locks have held throughout (N9).
    pub(super) fn on_prepared(&mut self, replies: Vec<(usize, Reply)>, moment: ClockReading) -> TransactionStep {
        // `note_prepared` counts conflicts, which can give the transaction precedence.
        let had_precedence = self.has_precedence();
        let PrepareSetbacks { has_committed_before, refused, failed, locked } = self.note_prepared(replies);

        if has_committed_before {
            reached("repeated transactions");
            return self.abort(AbortReason::AlreadyCommitted, moment);
        }
        if let Some(refusal) = refused {
            return self.abort(AbortReason::Refused(refusal), moment);
        }
        if let Some(failure) = failed {
            return self.fail(failure);
        }

        if moment.now >= self.deadline {
            let line = locked.map(|entry| self.entries[entry].line);
            return self.fail(TransactionFailure::not_applied(line, Cause::Contended));
        }

        if let Some(entry) = locked {
            if self.is_readers_primary(entry) {
                // Read the key to see whether its holder is another reader, whose locks this one can share.
                return self.read_lock_holder();
            }

            // The transaction normally gives way. But if these replies have given it precedence, it falls through, and
            // prepares the locked keys again. This time the prepares carry its rank, and abort holders of a lower one.
            let has_gained_precedence = self.has_precedence() && !had_precedence;
            if !has_gained_precedence {
                return self.give_way(entry);
            }
        }

        // Prepare all remaining keys at once: the secondaries after the primary, or those that were given up.
        let unprepared = self.entries_where(|entry| entry.locks && entry.intent.is_none());
        if !unprepared.is_empty() {
            return self.call_each(TransactionPhase::Preparing, unprepared, Self::prepare_call);
        }

        // All intents are laid. Rare: the request may be a retry, and every written key may have discarded the receipt
        // of an earlier commit (`is_in_doubt`). A commit could then apply the request twice (N8), so the client is told
        // that the outcome is forgotten.
        if !self.is_known_to_be_new() {
            return self.abort(AbortReason::Answer(Err(self.forgotten())), moment);
        }

        self.validate(moment)
    }

    /// Records the intents that were laid, and returns what the other replies show.
    fn note_prepared(&mut self, replies: Vec<(usize, Reply)>) -> PrepareSetbacks {
        let mut setbacks = PrepareSetbacks::default();

        // In reverse order, so that `failed` and `locked` end up naming the lowest key.
        for (entry, reply) in replies.into_iter().rev() {
            match reply {
                Ok(RegisterAnswer::Intent(IntentAnswer::Laid(serial))) => {
                    self.entries[entry].intent = Some(serial);
                    self.entries[entry].is_in_doubt = false;
                }
                // The intent is laid, but the key may have discarded the receipt of an earlier commit of the request.
                Ok(RegisterAnswer::Intent(IntentAnswer::LaidInDoubt(serial))) => {
                    reached("keys that may have forgotten a transaction");
                    self.entries[entry].intent = Some(serial);
                    self.entries[entry].is_in_doubt = true;
                }
                Ok(RegisterAnswer::Intent(IntentAnswer::Repeated)) => setbacks.has_committed_before = true,
                Err(Failure::Locked(_)) => {
                    if entry != self.primary {
                        self.conflicts += 1;
                    }
                    setbacks.locked = Some(entry);
                }
                Err(Failure::ConditionFailed { .. } | Failure::NotANumber | Failure::Document(_)) => {
                    let refusal = self.failure(entry, reply, Outcome::NotApplied);
                    let is_first_line = setbacks.refused.as_ref().is_none_or(|other| refusal.line < other.line);
                    if is_first_line {
                        setbacks.refused = Some(refusal);
                    }
                }
                // The key may have taken the intent despite the failure. That is harmless: an intent takes effect only
                // if a committed primary lists it, and this attempt will not commit.
                _ => setbacks.failed = Some(self.failure(entry, reply, Outcome::NotApplied)),
            }
        }
        setbacks
    }

    /// Removes the intents above a locked entry, so that the transaction may wait for that entry (N7).
    fn give_way(&mut self, locked: usize) -> TransactionStep {
        if mutant("waits with higher keys") {
            return self.wait_for(locked);
        }

        let higher = self.intents_above(locked);
        if higher.is_empty() {
            return self.wait_for(locked);
        }

        reached("intents given way");
        self.act_on_intents(TransactionPhase::GivingWay(locked), higher, &Action::Remove)
    }

    /// Handles the replies to the removals of `give_way`, and then waits for the entry `locked`.
    pub(super) fn on_given_way(&mut self, replies: Vec<(usize, Reply)>, locked: usize) -> TransactionStep {
        for (entry, reply) in replies {
            // The attempt cannot continue after a removal has failed:
            //
            // 1. The removal is only delayed, and the next prepare gets the same intent back.
            // 2. The primary commits, and lists that intent.
            // 3. The removal arrives, and takes away a part of the transaction.
            if reply.is_err() {
                return self.fail_at(entry, reply);
            }
            self.entries[entry].intent = None;
        }

        self.wait_for(locked)
    }
}
