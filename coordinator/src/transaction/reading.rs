//! Reads and checks the keys of a transaction without locking them (N10).
//!
//! This is the validation of Silo (Tu et al., SOSP 2013, section 4.4). Say a transaction writes the key a, on
//! conditions about b and c:
//!
//! 1. The first *pass* reads b and c.
//! 2. `lock_keys` locks a, by laying an *intent* (the pending write) on it. It leads to step 3 when all intents are
//!    laid, or at once if none is needed.
//! 3. The second pass, the *validation*, reads b and c again.
//! 4. If both are unchanged, they had these values when step 3 began. The transaction held all its locks at that
//!    instant, and so takes effect there. It commits.
//!
//! These steps are one *attempt*. Keys that do not change cost two reads, and no sync. If b has changed, step 3 is
//! repeated a few times, each time compared with the pass before. If b keeps changing, the transaction removes its
//! intents and begins a new attempt, which locks b too.
//!
//! | `kind` | its lines | locked in the first attempt | after a successful validation |
//! |---|---|---|---|
//! | `Writes` | writes, and perhaps checks | the written keys | it commits |
//! | `Checks` | only checks (conditions) | normally nothing | it answers |
//! | `Reads` | only reads | nothing | it answers with the values |
//!
//! An *entry* is one line of the transaction, and is named by its index in `entries`, which is sorted by key. Its field
//! `locks` says whether it needs an intent, `intent` whether it has one, and `observation` what the last pass saw.
//!
//! Most methods return a `TransactionStep`: the calls that the driver makes next, or the answer. `call_each` makes one
//! call for each of some entries, and the phase that it is given decides which method gets the replies.
//!
//! A pass begins in `read_first_pass` or `validate`. `continue_pass` and `on_reads` then alternate, one batch of keys
//! at a time, and `on_first_pass` or `on_validation` ends it.
//!
//! Without a commit, an attempt ends in `fail` or `abort`, which both remove its intents. `fail` answers at once.
//! `abort` first confirms that the locks have held throughout, and then answers or begins the next attempt, as its
//! `AbortReason` says. Despite its name, `abort` is also how `Checks` and `Reads` succeed.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::versions::register::Appearance;
use rondo_storage::versions::{Conflict, Receipt};

use super::{
    AbortReason, Cause, ClockReading, Entry, READ_BYTES_MAX, RegisterCall, Reply, Transaction, TransactionAnswer,
    TransactionFailure, TransactionKind, TransactionPhase, TransactionStep,
};
use crate::Now;
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::register::RegisterAnswer;

/// How many keys of unknown size are read at the same time. A transaction can exceed [`READ_BYTES_MAX`] by at most this
/// many values before it notices.
pub const READS_AT_ONCE: usize = 16;

/// How often an attempt validates its unlocked keys before it resorts to locks. Another pass of reads is much cheaper
/// than locks, which take four disk syncs and hold up the writers.
pub const VALIDATIONS_MAX: usize = 3;

/// If more keys than this have changed, the writes are scattered. Other keys would change in the next attempt, so that
/// attempt locks all keys.
const HOT_KEYS_MAX: usize = 4;

/// The pause before a *reader*, a transaction of the kind `Reads` or `Checks`, asks again for a key that a writer
/// holds.
const POLLING_PAUSE: Duration = Duration::from_millis(1);

/// The time that another reader gets to lock its remaining keys.
const SHARING_PAUSE: Duration = Duration::from_millis(5);

/// What one pass has seen of a key.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyObservation {
    /// Which write the key holds, and when that expires. The default value stands for a missing key.
    appearance: Appearance,
    pass_began: Now,
}

impl KeyObservation {
    /// Whether the key, which now has this appearance, has certainly not changed since the observation.
    fn still_holds(&self, appearance: Appearance, now: Now) -> bool {
        if self.appearance != appearance {
            return false;
        }

        // A key that was missing looks the same after it was written, deleted and reaped. But a key is not reaped while
        // it keeps the receipt of the delete, so that takes some time. A missing key therefore counts as unchanged only
        // if the observation is recent.
        let was_missing = appearance == Appearance::default();
        // `window_us(0)` is how long a receipt is kept if the client has not chosen the write's id. An observation
        // counts as recent for half of that time.
        let is_recent = now < self.pass_began + Now::from_micros(Receipt::window_us(0) / 2);
        !was_missing || is_recent
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PassKind {
    /// Before the intents are laid.
    First,
    /// After the intents are laid. The keys are compared with the pass before.
    Validation,
}

/// One pass: a read of each unlocked key, and of every key whose value the client wants.
#[derive(Clone, Debug)]
pub(super) struct ReadPass {
    kind: PassKind,
    /// When the pass began. This time decides which values have expired.
    began: ClockReading,
    /// The entries that were not asked yet.
    unread: Vec<usize>,
    /// The values for the client.
    reads: Vec<ReadAnswer>,
    /// The entries that a read cannot validate, and that must be locked. Both reasons are rare: waiting for the key
    /// could deadlock, or this node's clock cannot tell whether its value has expired.
    must_lock: Vec<usize>,
    /// The entries that have changed since the last pass.
    changed: Vec<usize>,
    /// For each earlier validation of this attempt, the entries that had changed.
    changed_before: Vec<Vec<usize>>,
}

impl Transaction {
    /// Whether the unlocked keys need a first read, with which the validation can compare them. What an earlier attempt
    /// has seen of a key serves as well.
    pub(super) fn needs_first_pass(&self) -> bool {
        let has_unseen_key = self.entries.iter().any(|entry| !entry.locks && entry.observation.is_none());
        has_unseen_key && self.compares_passes()
    }

    /// Whether the unlocked keys are read twice and compared, rather than read once.
    fn compares_passes(&self) -> bool {
        if self.kind == TransactionKind::Reads {
            return true;
        }
        if mutant("reads several checks once") {
            return false;
        }

        // A single unlocked check needs no comparison. The validation reads it while all other keys are locked, so the
        // transaction takes effect at the instant of that read.
        let unlocked_checks = self.entries.iter().filter(|entry| !entry.locks).count();
        unlocked_checks > 1
    }

    pub(super) fn read_first_pass(&mut self, moment: ClockReading) -> TransactionStep {
        let pass = self.new_pass(PassKind::First, moment);
        self.continue_pass(pass, moment)
    }

    /// Reads the intent on a key that a reader (kind `Reads` or `Checks`) has failed to lock.
    ///
    /// This and the next two methods are a rare side path, outside any pass:
    ///
    /// 1. A reader's keys keep changing, so it resorts to locks.
    /// 2. The lowest key that it locks, its `primary`, is held by another transaction. This method finds out by which.
    /// 3. If the holder is a writer, `on_lock_holder` tries to lock the key again.
    /// 4. If it is another reader, its locks keep the writers away, so `read_under_other_locks` tries without locks.
    ///
    /// `ignores_intent` makes the driver return the key's intent, instead of waiting for it or removing it.
    pub(super) fn read_lock_holder(&mut self) -> TransactionStep {
        self.call_each(TransactionPhase::Probing, vec![self.primary], |this, entry| RegisterCall {
            ignores_intent: true,
            ..RegisterCall::read(&this.entries[entry].key)
        })
    }

    /// Relies on the holder's locks if it is another reader. Otherwise tries to lock the key again.
    pub(super) fn on_lock_holder(&mut self, reply: Reply, moment: ClockReading) -> TransactionStep {
        let Ok(RegisterAnswer::Read(read)) = reply else {
            return self.fail_at(self.primary, reply);
        };
        if mutant("shares the locks of writers") {
            return self.read_under_other_locks(moment);
        }

        let Some(intent) = read.object.intent() else {
            // The key is free again.
            return self.lock_keys(moment);
        };

        // An intent that changes nothing and is not committed is taken for the lock of another reader.
        let is_read_lock = !intent.writes() && !intent.is_committed();
        if is_read_lock {
            return self.read_under_other_locks(moment);
        }

        // A writer holds the key. The reader keeps asking for it, because the key's leader reserves a freed key only
        // for a request that is still asking (N14).
        self.lock_keys(moment).with_pause(POLLING_PAUSE)
    }

    /// Tries once more without locks, because another reader holds the lowest contended key.
    ///
    /// That reader's locks keep the keys from changing for this reader too. If readers waited for each other instead,
    /// they would take turns, and keep the writers out for all that time.
    fn read_under_other_locks(&mut self, moment: ClockReading) -> TransactionStep {
        // `holds_primary` is true if this attempt has its intent on the primary. That intent is laid before all others,
        // and has just been refused, so the attempt has no intents to remove.
        assert!(!self.holds_primary(), "invariant: a transaction without its primary has no intents (N2)");
        reached("reads under the locks of others");

        // If the attempt without locks fails too, the next one sets `locks` again for the entries in `deferred_locks`.
        self.deferred_locks = self.entries_where(|entry| entry.locks);
        for entry in &mut self.entries {
            entry.locks = false;
            entry.observation = None;
        }

        self.begin_attempt(moment).with_pause(SHARING_PAUSE)
    }

    /// Reads the unlocked keys while all other keys have their intents.
    pub(super) fn validate(&mut self, moment: ClockReading) -> TransactionStep {
        // `lock_keys` leads here only once every entry with `locks` has its intent.
        let is_prepared = self.entries.iter().all(|entry| entry.locks == entry.intent.is_some());
        assert!(is_prepared, "invariant: checks are validated after the intents are laid (N10)");

        let pass = self.new_pass(PassKind::Validation, moment);
        self.continue_pass(pass, moment)
    }

    fn new_pass(&self, kind: PassKind, began: ClockReading) -> ReadPass {
        let returns_values = self.kind == TransactionKind::Reads;
        ReadPass {
            kind,
            began,
            // A check on a locked key was evaluated with its intent. But `Reads` needs the values of locked keys too.
            unread: self.entries_where(|entry| !entry.locks || returns_values),
            reads: Vec::new(),
            must_lock: Vec::new(),
            changed: Vec::new(),
            changed_before: Vec::new(),
        }
    }

    /// Reads the next batch of keys, or ends the pass if none is left.
    fn continue_pass(&mut self, mut pass: ReadPass, moment: ClockReading) -> TransactionStep {
        if pass.unread.is_empty() {
            return match pass.kind {
                PassKind::First => self.on_first_pass(pass, moment),
                PassKind::Validation => self.on_validation(pass, moment),
            };
        }

        let batch_max = match self.kind {
            // An earlier pass has shown that the values are within the size limit. The quicker this pass is, the less
            // can change.
            TransactionKind::Reads if pass.kind == PassKind::Validation => pass.unread.len(),
            TransactionKind::Reads => READS_AT_ONCE,
            // `terms` has the driver's settings for this transaction. It chooses this limit by the size of the values.
            TransactionKind::Checks | TransactionKind::Writes => self.terms.checks_at_once,
        };
        let batch_len = batch_max.min(pass.unread.len());
        let batch = pass.unread.drain(..batch_len).collect();

        self.call_each(TransactionPhase::Reading(pass), batch, Self::read_call)
    }

    fn read_call(&self, entry: usize) -> RegisterCall {
        let mut call = RegisterCall::read(&self.entries[entry].key);
        // The driver must not wait for, or resolve, the transaction's own intent.
        call.ignores_intent = self.entries[entry].intent.is_some();

        // If another transaction has locked the key, the read waits for it only while this one holds no higher key
        // (`intents_above`). Waiting in key order rules out deadlocks (N7).
        call.waits = self.intents_above(entry).is_empty();
        if mutant("validates with higher keys") {
            call.waits = true;
        }
        call
    }

    /// Handles the replies to one batch of a pass: evaluates each entry's condition, records what it saw, and
    /// continues.
    pub(super) fn on_reads(
        &mut self,
        mut replies: Vec<(usize, Reply)>,
        mut pass: ReadPass,
        moment: ClockReading,
    ) -> TransactionStep {
        let returns_values = self.kind == TransactionKind::Reads;

        // If several checks fail, the refusal must name the first line (N11).
        if !returns_values {
            replies.sort_by_key(|(entry, _)| self.entries[*entry].line);
        }

        for (entry, reply) in replies {
            let read = match reply {
                Ok(RegisterAnswer::Read(read)) => read,
                // Another transaction holds the key, and this one holds a higher key, so waiting could deadlock (N7).
                // The key will be locked instead, in key order.
                Err(Failure::Locked(_)) if !self.intents_above(entry).is_empty() => {
                    pass.must_lock.push(entry);
                    continue;
                }
                failed => return self.fail_at(entry, failed),
            };

            // Rare: if this node's clock cannot be trusted (`knows_time`), it cannot tell whether a value with a TTL
            // has expired. It then locks the key, so that the key's leader evaluates the check.
            let leaves_ttl_to_leader = !returns_values && !self.terms.knows_time;
            if leaves_ttl_to_leader && read.object.expiries_us().next().is_some() {
                pass.must_lock.push(entry);
                continue;
            }

            if let Some(failed_check) = self.entries[entry].failed_check(&read, pass.began.wall_us) {
                let refusal = self.failure(entry, Err(failed_check), Outcome::NotApplied);
                return self.abort(AbortReason::Refused(refusal), moment);
            }

            self.note_observation(entry, read.object.appearance(), &mut pass, moment.now);
            if returns_values {
                pass.reads.push(read);
            }
        }

        let read_bytes: usize = pass.reads.iter().map(|read| read.object.values_bytes()).sum();
        if read_bytes > READ_BYTES_MAX {
            return self.fail(TransactionFailure::not_applied(None, Cause::ReadsTooLarge));
        }

        self.continue_pass(pass, moment)
    }

    /// Records how a key appears. In a validation, also notes whether the key has changed since the last pass.
    fn note_observation(&mut self, entry: usize, appearance: Appearance, pass: &mut ReadPass, now: Now) {
        let observation = KeyObservation { appearance, pass_began: pass.began.now };
        let earlier = self.entries[entry].observation.replace(observation);

        let is_compared = pass.kind == PassKind::Validation && !self.entries[entry].locks && self.compares_passes();
        if !is_compared {
            return;
        }

        let is_unchanged = earlier.is_some_and(|earlier| earlier.still_holds(appearance, now));
        if !is_unchanged {
            pass.changed.push(entry);
        }
    }

    fn on_first_pass(&mut self, pass: ReadPass, moment: ClockReading) -> TransactionStep {
        for &entry in &pass.must_lock {
            self.entries[entry].locks = true;
        }

        // One read of a single key is already a snapshot.
        let mut is_snapshot = self.entries.len() == 1;
        if mutant("reads several keys once") {
            is_snapshot = true;
        }
        if self.kind == TransactionKind::Reads && is_snapshot {
            return TransactionStep::last(Ok(self.snapshot(pass.reads, pass.began.wall_us)));
        }

        self.lock_keys(moment)
    }

    fn on_validation(&mut self, pass: ReadPass, moment: ClockReading) -> TransactionStep {
        if !pass.must_lock.is_empty() || !pass.changed.is_empty() {
            return self.on_failed_validation(pass, moment);
        }

        // All unlocked keys are unchanged, so the transaction succeeds. Without writes there is nothing to commit, so
        // `abort` serves to release any locks and send the successful answer. `Written` is also the answer to checks.
        match self.kind {
            TransactionKind::Reads => {
                let answer = self.snapshot(pass.reads, pass.began.wall_us);
                self.abort(AbortReason::Answer(Ok(answer)), moment)
            }
            TransactionKind::Checks => {
                let answer = TransactionAnswer::Written(self.results());
                self.abort(AbortReason::Answer(Ok(answer)), moment)
            }
            TransactionKind::Writes if moment.now >= self.deadline => {
                self.fail(TransactionFailure::not_applied(None, Cause::Contended))
            }
            TransactionKind::Writes => self.commit(),
        }
    }

    /// Validates once more, or aborts and chooses the keys that the next attempt locks.
    fn on_failed_validation(&mut self, pass: ReadPass, moment: ClockReading) -> TransactionStep {
        let ReadPass { must_lock, changed, mut changed_before, .. } = pass;
        changed_before.push(changed);

        let validations = changed_before.len();
        // Another pass may find the changed keys at rest. `validations_max` is normally `VALIDATIONS_MAX`.
        if must_lock.is_empty() && validations < self.terms.validations_max {
            reached("validations repeated");
            let next_pass = ReadPass { changed_before, ..self.new_pass(PassKind::Validation, moment) };
            return self.continue_pass(next_pass, moment);
        }

        reached("reads with checks");
        // The next attempt locks each key that changed in any validation, or that a read could not validate.
        let hot_entries: BTreeSet<usize> = changed_before.into_iter().flatten().chain(must_lock).collect();
        let locks_all = hot_entries.len() > HOT_KEYS_MAX;
        for (index, entry) in self.entries.iter_mut().enumerate() {
            if locks_all || hot_entries.contains(&index) {
                entry.locks = true;
            }
        }

        // This releases the locks, and then begins the next attempt.
        self.abort(AbortReason::Invalidated, moment)
    }

    /// The answer of a transaction that has read these values at the instant `now_us`.
    fn snapshot(&self, reads: Vec<ReadAnswer>, now_us: u64) -> TransactionAnswer {
        assert_eq!(reads.len(), self.entries.len(), "invariant: the client gets a value for each line");
        TransactionAnswer::Read { reads: self.in_line_order(reads), now_us }
    }
}

impl Entry {
    /// The failure to report if the value that was read does not meet the entry's condition.
    fn failed_check(&self, read: &ReadAnswer, now_us: u64) -> Option<Failure> {
        if read.object.passes(self.change(), now_us) {
            return None;
        }

        Some(Failure::ConditionFailed {
            etag: read.object.etag(now_us, Conflict::Siblings),
            context: read.object.context.clone(),
            citations: Default::default(),
        })
    }
}
