//! Transactions: several registers change together, or not at all (docs/internals/registers.md#transactions).
//!
//! A transaction is a list of *lines*, each with one operation on one key: a write, a *check* of a condition, or a
//! read. The protocol is Percolator's (Peng and Dabek, OSDI 2010) without timestamps. Each write *lays* an
//! [intent](rondo_storage::versions::intent) on its key, which holds the new version and locks the key. The intent on
//! the lowest key is the *primary*, and records whether the transaction has committed. The others are *secondaries*.
//!
//! For example, a transaction writes the keys a and b, and checks a condition on c:
//!
//! ```text
//! step          a (primary)                      b (secondary)            c (not locked)
//! 1. prepare    old value, undecided intent      old value
//! 2. prepare                                     old value, intent -> a
//! 3. validate                                                             is read
//! 4. commit     new value, intent that lists b                                             <- the decision
//! 5. apply                                       new value                                 <- then the answer
//! 6. release    new value
//! ```
//!
//! To *prepare* a line is to evaluate its condition and lay its intent (`preparing.rs`). Step 3 is in `reading.rs`, and
//! steps 4 to 6 are in `ending.rs`. Before step 4, removing the primary *aborts* the transaction.
//!
//! The node that the client has asked coordinates, and stores nothing. So any request that meets an intent can
//! *resolve* it: it reads the primary, and completes or aborts the transaction (`resolution.rs`). Clocks decide only
//! when to abort.
//!
//! [`Transaction`] is the coordinator's state machine, and this file has its state and its dispatch. Each step returns
//! [`RegisterCall`]s, which the driver in `node/server` carries out as requests on single registers. The driver then
//! passes all their replies to `on_replies`.
//!
//! One pass through the steps is an *attempt*. A request has several if the coordinator restarts after an abort, or if
//! the client retries, perhaps at another node. A commit leaves a *receipt* on each written key, a record of the
//! request's id from which a retry can *recall* the results. Keys forget old receipts.
//!
//! A *reader* is a transaction that only reads or checks. A *refusal* is the failure of a line's condition or
//! operation.
//!
//! # Invariants
//!
//! - **N1** A write or a prepare that meets an intent is refused as `Locked`, resolves the intent, and tries again. If
//!   a prepare is retried within the same attempt, it gets its own intent back.
//! - **N2** The primary is acknowledged before other intents are sent. An intent's id includes the counter of the
//!   version that laid it, so no later intent has the same id. A missing primary is therefore gone for good, and not
//!   merely late.
//! - **N3** Commit and abort act only on an undecided primary with the id that they name.
//! - **N4** An intent is applied if its primary is committed and lists it. It is removed if the primary is gone, or
//!   does not list it.
//! - **N5** The client is answered, and the primary is released, only when all listed intents are applied.
//! - **N6** A read that meets a new version in a secondary asks the primary. If the primary is undecided, the read
//!   returns the old value. Otherwise it resolves the intent and reads again. It waits for a coordinator only under
//!   N12, or if the value has expired.
//! - **N7** A transaction waits for a key only while it holds no higher key. So transactions cannot deadlock.
//! - **N8** A request commits at most once. Commit and apply leave receipts, and a prepare does not. A receipt on any
//!   key stops a retry. An attempt commits, or is refused, only if some written key proves that no earlier one has
//!   committed: it has no receipt, and cannot have forgotten one (`retries.rs`). The coordinator begins a new attempt
//!   only if its last one has certainly not committed.
//! - **N9** An answer without a commit, such as a refusal, counts only if the coordinator's own abort still finds the
//!   primary. If that is gone, its locks have not held, and keys may have changed. Another attempt of the same request
//!   may even have committed, and caused the refusal.
//! - **N10** Checks and reads lock nothing at first. Their keys must appear the same in two successive reads, the
//!   second of which comes after the intents are laid. Keys that keep changing are locked in the next attempt, and all
//!   keys are locked in the last attempt. Readers share those locks.
//! - **N11** A refusal names the first line whose condition fails. Earlier lines without an intent are evaluated after
//!   the abort (`refusing.rs`).
//! - **N12** A transaction with unlocked checks takes effect when it validates them (step 3), because c may change
//!   before the commit. A read of a or b between steps 3 and 4 must not return the old value, so reads wait for such a
//!   transaction's intents. A read may ignore an intent that was laid after the read began, so it waits for one
//!   transaction at most.
//! - **N13** A transaction with many keys would never find them all free. So a reader that needs locks, and a writer
//!   that has met several locked keys, have *precedence*: they abort an undecided transaction of a lower *rank* that
//!   holds one of their secondaries. A transaction that was aborted before ranks higher, and otherwise the one with
//!   more keys. No two ranks are equal, so two transactions never abort each other.
//! - **N14** A request does not lose the race for a key for ever. If it was overtaken or aborted, the key's leader
//!   reserves the key for it once that is free, and tells other transactions that the key is locked
//!   (`storage/src/store/register/waiters.rs`).

mod ending;
mod preparing;
mod reading;
mod refusing;
mod request;
mod resolution;
mod retries;
mod step;

use rondo_simulation::reached;
use rondo_storage::Key;
use rondo_storage::store::{Change, Operation};
use rondo_storage::versions::intent::{Action, Intent, IntentId, IntentSerial};

use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use reading::{KeyObservation, ReadPass};
use refusing::RefusalInquiry;
use retries::Committer;

pub use reading::{READS_AT_ONCE, VALIDATIONS_MAX};
pub use request::{
    Cause, LINES_MAX, Line, READ_BYTES_MAX, TransactionAnswer, TransactionFailure, TransactionRequest, VALUE_BYTES_MAX,
};
pub use resolution::{AbortPolicy, BlockingIntent, IntentWaiter, Obstacles, Progress, Resolution};
pub use step::{ClockReading, RegisterCall, Reply, TransactionOptions, TransactionResult, TransactionStep};

/// After more than this many restarts, a transaction locks all of its keys (N10).
const OPTIMISTIC_RESTARTS_MAX: u32 = 1;

/// The state machine of one transaction.
///
/// An *entry* is a line with its progress. Here and in the submodules, a `usize` that stands for an entry is an index
/// into `entries`, which are in key order. The client's order is in `Entry::line`.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// One for each line, sorted by bucket and key.
    entries: Vec<Entry>,
    /// The index of the entry with the primary of this attempt. It is meaningless if the attempt locks no key.
    primary: usize,
    /// The id under which all lines leave their receipts. It is the same in every attempt.
    write_id: u64,
    /// The id that this attempt's intents carry, and also its rank (N13). It is not a count. The highest byte holds the
    /// priority, which `preparing.rs` sets, and the rest is random and breaks ties.
    attempt: u64,
    kind: TransactionKind,
    /// The driver's settings for this transaction, such as the cluster version and the limits on reads.
    terms: TransactionOptions,
    deadline: Now,
    phase: TransactionPhase,
    /// The entries whose replies are awaited, in the order of the calls.
    asked: Vec<usize>,
    /// How often the transaction has begun again.
    restarts: u32,
    /// Whether another request has aborted one of the attempts.
    was_aborted: bool,
    /// How often this attempt has found the key of a secondary locked. Several conflicts give it precedence (N13).
    conflicts: usize,
    /// The entries that a reader would have locked, but leaves unlocked in this attempt. It has found that another
    /// reader holds locks, which keep writers away for now. If the attempt fails, the next one locks these entries.
    deferred_locks: Vec<usize>,
}

/// A line of the request, and how far it has come.
#[derive(Clone, Debug)]
struct Entry {
    /// The number of the line in the request, from 0.
    line: usize,
    key: Key,
    /// A write, an addition or a check. A line that reads is a check without a condition.
    operation: Operation,
    /// Whether the entry needs an intent. A write always does. A check or a read is validated by reading its key again,
    /// and gets an intent only in a later attempt, if its key keeps changing (N10).
    locks: bool,
    /// The intent that this attempt has laid on the key. A serial tells it from all other intents of that key.
    intent: Option<IntentSerial>,
    /// Whether the key, when it took that intent, may have forgotten the receipt of an earlier attempt. It then cannot
    /// prove that the request has not committed before (N8).
    is_in_doubt: bool,
    /// What the last read of the key has seen.
    observation: Option<KeyObservation>,
    /// The result of the write, once it is applied.
    written: Option<WriteAnswer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TransactionKind {
    /// All lines are reads.
    Reads,
    /// All lines are checks.
    Checks,
    /// At least one line changes its key.
    Writes,
}

/// What the calls under way are for. A transaction that meets no other passes only these phases:
///
/// ```text
/// only writes:         Preparing -> Committing -> Applying -> Releasing
/// with checks too:     (Reading) -> Preparing -> Reading -> Committing -> Applying -> Releasing
/// a reader:            Reading, until two passes agree
/// ```
///
/// An attempt with intents that does not commit ends with `Aborting` and `Removing`. The other phases are for
/// contention (`Probing`, `GivingWay`), refusals (`Inquiring`) and lost responses (`Doubting`, `Recalling`).
#[derive(Clone, Debug)]
enum TransactionPhase {
    /// Keys are read, for the client or to validate them.
    Reading(ReadPass),
    /// Intents are laid.
    Preparing,
    /// A reader has found the key of its primary locked, and reads the key to see whether another reader holds it. If
    /// so, it can do without its own locks (`deferred_locks`).
    Probing,
    /// Another transaction has locked this entry's key. The intents on all higher keys are being removed, so that this
    /// transaction can wait without a deadlock (N7).
    GivingWay(usize),
    /// The commit has been sent to the primary.
    Committing {
        /// Whether an earlier call may have committed it already.
        was_attempted: bool,
    },
    /// The response to the commit was lost, and the primary's key has forgotten its outcome. All written keys are asked
    /// for their receipts. If none of them knows, the client gets this failure.
    Doubting(TransactionFailure),
    /// The secondaries of a committed transaction are applied.
    Applying,
    /// The primary is removed without a commit.
    Aborting(AbortReason),
    /// The secondaries of an attempt that has not committed are removed.
    Removing(AfterRemoval),
    /// A line was refused. Other keys are asked whether an earlier attempt has committed, or an earlier line fails too.
    Inquiring(RefusalInquiry),
    /// The transaction has committed, and its results are being collected from the receipts. `Committer` says which
    /// attempt has committed it.
    Recalling(Committer),
    /// The primary of a completed transaction is removed.
    Releasing,
}

/// Why an attempt ends without a commit.
#[derive(Clone, Debug)]
enum AbortReason {
    /// The attempt has an answer that needs no commit, such as a reader's result. It counts if the primary is still
    /// there (N9).
    Answer(TransactionResult),
    /// A line was refused. The refusal counts if the primary is still there (N9).
    Refused(TransactionFailure),
    /// A key has the receipt of the request.
    AlreadyCommitted,
    /// Unlocked keys have changed, or other transactions hold them.
    Invalidated,
    /// The client has been told of a failure.
    Failed,
}

/// What follows once the intents of an attempt are removed: nothing, the phase `Inquiring`, another attempt, or the
/// phase `Recalling`.
#[derive(Clone, Debug)]
enum AfterRemoval {
    End,
    Inquire(RefusalInquiry),
    BeginAgain,
    Recall(Committer),
}

impl Transaction {
    /// Starts a request that has passed its [check](TransactionRequest::check). `random` must differ for each call.
    pub fn start(
        request: TransactionRequest,
        terms: TransactionOptions,
        random: u64,
        moment: ClockReading,
    ) -> (Self, TransactionStep) {
        assert!(terms.checks_at_once > 0, "invariant: each step makes progress");

        let kind = request.kind();
        let deadline = request.deadline;
        let (write_id, entries) = request.into_entries(terms.cluster_version);

        let mut transaction = Self {
            entries,
            primary: 0,
            write_id,
            attempt: random,
            kind,
            terms,
            deadline,
            phase: TransactionPhase::Preparing,
            asked: Vec::new(),
            restarts: 0,
            was_aborted: false,
            conflicts: 0,
            deferred_locks: Vec::new(),
        };
        let step = transaction.begin_attempt(moment);
        (transaction, step)
    }

    /// Handles the replies to the calls of the last step, in their order.
    pub fn on_replies(&mut self, replies: Vec<Reply>, moment: ClockReading) -> TransactionStep {
        assert_eq!(replies.len(), self.asked.len(), "invariant: each call has one reply");
        let asked = std::mem::take(&mut self.asked);
        let replies: Vec<(usize, Reply)> = asked.into_iter().zip(replies).collect();

        // `Releasing` is a placeholder here. A handler that makes further calls sets the next phase. The handlers are
        // in the submodules.
        let phase = std::mem::replace(&mut self.phase, TransactionPhase::Releasing);
        match phase {
            TransactionPhase::Reading(pass) => self.on_reads(replies, pass, moment),
            TransactionPhase::Preparing => self.on_prepared(replies, moment),
            TransactionPhase::Probing => self.on_lock_holder(only_reply(replies), moment),
            TransactionPhase::GivingWay(entry) => self.on_given_way(replies, entry),
            TransactionPhase::Committing { was_attempted } => {
                self.on_commit(only_reply(replies), was_attempted, moment)
            }
            TransactionPhase::Doubting(failure) => self.on_commit_receipts(&replies, failure, moment),
            TransactionPhase::Applying => self.on_applied(replies, moment.now),
            TransactionPhase::Aborting(reason) => self.on_abort(only_reply(replies), reason, moment),
            TransactionPhase::Removing(next) => self.on_removed(next, moment),
            TransactionPhase::Inquiring(inquiry) => self.on_inquired(replies, inquiry),
            TransactionPhase::Recalling(committer) => self.on_recalled(replies, committer),
            TransactionPhase::Releasing => TransactionStep::default(),
        }
    }

    fn begin_attempt(&mut self, moment: ClockReading) -> TransactionStep {
        assert!(
            self.entries.iter().all(|entry| entry.intent.is_none()),
            "invariant: an attempt begins without intents"
        );

        if moment.now >= self.deadline {
            return TransactionStep::last(Err(TransactionFailure::not_applied(None, Cause::Contended)));
        }

        // Unlocked keys are valid if two reads of them agree (N10). The *first pass* is the first of those, and comes
        // before any intent is laid. It is not needed for a single unlocked check, or if an earlier attempt has read
        // the keys.
        if self.needs_first_pass() { self.read_first_pass(moment) } else { self.lock_keys(moment) }
    }

    /// Begins another attempt, which may lock more keys than the last one.
    fn restart(&mut self, moment: ClockReading) -> TransactionStep {
        reached("transactions begun again");
        // The new attempt's intents must not be mistaken for those of the last.
        self.attempt = self.attempt.wrapping_add(1);
        self.conflicts = 0;

        // With `deferred_locks`, the failed attempt has relied on another reader's locks instead of taking its own. It
        // does not count towards `OPTIMISTIC_RESTARTS_MAX`, and the next one takes those locks.
        if self.deferred_locks.is_empty() {
            self.restarts += 1;
        }
        for entry in self.deferred_locks.drain(..) {
            self.entries[entry].locks = true;
        }

        if self.restarts > OPTIMISTIC_RESTARTS_MAX {
            for entry in &mut self.entries {
                entry.locks = true;
            }
        }

        self.begin_attempt(moment)
    }

    /// Notes that the client has disconnected. No commit is sent from now on, because it could replace what that client
    /// writes next.
    pub fn abandon(&mut self, now: Now) {
        self.deadline = self.deadline.min(now);
    }

    /// The name of the current step, for logs.
    pub fn step(&self) -> &'static str {
        match self.phase {
            TransactionPhase::Reading(..) | TransactionPhase::Probing => "read",
            TransactionPhase::Preparing if !self.holds_primary() => "prepare the primary",
            TransactionPhase::Preparing => "prepare the secondaries",
            TransactionPhase::GivingWay(_) | TransactionPhase::Removing(_) => "drop",
            TransactionPhase::Committing { .. } => "commit",
            TransactionPhase::Applying => "finish",
            TransactionPhase::Aborting(_) => "abort",
            TransactionPhase::Inquiring(_) => "confirm the refusal",
            TransactionPhase::Doubting(_) | TransactionPhase::Recalling(_) => "recall",
            TransactionPhase::Releasing => "release",
        }
    }

    /// The key of the primary while the secondaries are being applied, and otherwise `None`.
    ///
    /// The driver runs this node's transactions on the same keys one after another. With this, it can start the next
    /// one early, on all keys but this one. The calls that unlock the secondaries have been sent by now, and a leader
    /// takes its requests in order, so they come first.
    pub fn key_still_locked(&self) -> Option<&Key> {
        match self.phase {
            TransactionPhase::Applying => Some(&self.entries[self.primary].key),
            _ => None,
        }
    }

    /// Whether [`on_replies`](Self::on_replies) will parse the values that the current step reads as JSON, which can
    /// take long.
    pub fn parses_values(&self) -> bool {
        let is_reading = matches!(self.phase, TransactionPhase::Reading(_));
        is_reading && self.asked.iter().any(|&entry| self.entries[entry].change().reads_json())
    }

    /// How often the transaction has begun again, because a key that it read had changed or another node had aborted
    /// it.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// A read of each key that this attempt locks. After a call has timed out, only these reads can tell which intents
    /// the transaction has left behind.
    pub fn reads_of_locked_keys(&self) -> Vec<RegisterCall> {
        self.entries.iter().filter(|entry| entry.locks).map(|entry| RegisterCall::read(&entry.key)).collect()
    }

    /// Whether the current attempt has laid this intent.
    pub fn has_laid(&self, intent: &Intent) -> bool {
        intent.attempt == self.attempt
    }

    /// Enters a phase, and returns the step that makes one call for each of these entries.
    fn call_each(
        &mut self,
        phase: TransactionPhase,
        entries: Vec<usize>,
        call_for: impl Fn(&Self, usize) -> RegisterCall,
    ) -> TransactionStep {
        let calls = entries.iter().map(|&entry| call_for(self, entry)).collect();
        self.phase = phase;
        self.asked = entries;
        TransactionStep { calls, ..TransactionStep::default() }
    }

    /// Enters a phase, and returns the step that performs `action` on the intent of each of these entries.
    fn act_on_intents(&mut self, phase: TransactionPhase, entries: Vec<usize>, action: &Action) -> TransactionStep {
        self.call_each(phase, entries, |this, entry| {
            RegisterCall::on_intent(&this.intent_id(entry), this.write_id, action.clone())
        })
    }

    fn intent_id(&self, entry: usize) -> IntentId {
        let Entry { key, intent, .. } = &self.entries[entry];
        IntentId { key: key.clone(), serial: intent.expect("invariant: the entry has an intent") }
    }

    fn holds_primary(&self) -> bool {
        self.entries[self.primary].intent.is_some()
    }

    /// The entries that meet a condition.
    fn entries_where(&self, condition: impl Fn(&Entry) -> bool) -> Vec<usize> {
        (0..self.entries.len()).filter(|&entry| condition(&self.entries[entry])).collect()
    }

    /// The entries with a higher key than this entry that have an intent.
    fn intents_above(&self, entry: usize) -> Vec<usize> {
        (entry + 1..self.entries.len()).filter(|&higher| self.entries[higher].intent.is_some()).collect()
    }

    /// The failure of the transaction, given that the call for this entry has failed with this reply.
    fn failure(&self, entry: usize, reply: Reply, outcome: Outcome) -> TransactionFailure {
        let cause = match reply {
            Err(Failure::Locked(_)) => Cause::Contended,
            Err(failure) => Cause::Key(failure),
            // A successful reply of the wrong kind, which no node sends.
            Ok(_) => Cause::Key(Failure::Busy),
        };

        // If the key has forgotten its receipts, an earlier attempt may have committed.
        let is_forgotten = cause == Cause::Key(Failure::OutcomeForgotten);
        let outcome = if is_forgotten { Outcome::Unknown } else { outcome };

        TransactionFailure { line: Some(self.entries[entry].line), cause, outcome }
    }

    /// Takes one item for each entry, and sorts the items into the order of the request's lines.
    fn in_line_order<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let lines = self.entries.iter().map(|entry| entry.line);
        let mut numbered: Vec<(usize, T)> = lines.zip(items).collect();
        numbered.sort_by_key(|(line, _)| *line);
        numbered.into_iter().map(|(_, item)| item).collect()
    }
}

impl Entry {
    fn change(&self) -> &Change {
        self.operation.change().expect("invariant: a line is a write, an addition or a check")
    }

    fn writes(&self) -> bool {
        !matches!(self.operation, Operation::Check(_))
    }
}

fn only_reply(mut replies: Vec<(usize, Reply)>) -> Reply {
    let (_, reply) = replies.pop().expect("invariant: a step of the primary is one call");
    reply
}
