//! Transactions: several registers change together, or not at all (docs/decisions/0099-transactions.md).
//!
//! The protocol is Percolator's (Peng and Dabek, OSDI 2010) without timestamps. Each write lays an
//! [intent](rondo_storage::versions::intent) on its key, which locks it. The intent on the lowest key is the *primary*, and records
//! the decision. The others are *secondaries*. The client's node coordinates, and stores nothing. [`Transaction`] is its part, and
//! each step is a request on a register:
//!
//! 1. Prepare the primary, and then all secondaries concurrently (`preparing.rs`).
//! 2. Validate the checks by reading their keys (`reading.rs`).
//! 3. Commit the primary, which lists the secondaries in it. Now the transaction has happened (`ending.rs`).
//! 4. Apply the secondaries, answer, and release the primary.
//!
//! Any request that meets an intent can complete or abort its transaction (`resolution.rs`). Clocks decide only when to abort.
//!
//! - **N1** A write or a prepare that meets an intent is refused as `Locked`, resolves it, and tries again. A repeated prepare of the
//!   same attempt gets its own intent back.
//! - **N2** The primary is acknowledged before other intents are sent. An intent's id has the counter of the version that laid it.
//!   So a primary that is gone never returns.
//! - **N3** Commit and abort act only on an undecided primary with that id.
//! - **N4** An intent is applied if its primary is committed and lists it. It is removed if the primary is gone, or does not list it.
//! - **N5** The client is answered, and the primary is released, only when all listed intents are applied.
//! - **N6** A read that meets a new version in a secondary asks the primary. If that is undecided, the old value is the answer.
//!   Otherwise it resolves the intent and reads again. It waits for a coordinator only under N12, or if the value has expired.
//! - **N7** A transaction waits for a key only while it holds no higher key. So waits form no circle.
//! - **N8** Commit and apply leave receipts, and a prepare does not. A receipt on any key stops a retry. An attempt commits, or is
//!   refused, only if a written key has no receipt and cannot have forgotten it (`retries.rs`). An attempt begins again only if it
//!   is certain that it has not committed.
//! - **N9** An answer without a commit counts only if the coordinator's own abort still finds the primary. Otherwise another attempt
//!   of the request may have caused a refusal, and locked keys may have changed.
//! - **N10** Checks and reads lock nothing at first. Their keys must appear the same in two successive reads, of which the second
//!   follows the intents. Keys that keep changing are locked in the next attempt, and all keys in the last one. Readers share those locks.
//! - **N11** A refusal names the first line that does not hold. Earlier lines without an intent are judged after the abort (`refusing.rs`).
//! - **N12** A transaction with unlocked checks takes effect when it validates them, which is before its commit. So reads wait for
//!   its intents. A read may ignore an intent that was laid after it began, so it waits for one transaction at most.
//! - **N13** A transaction with many keys would never find them all free. So a reader that needs locks, and a writer that has met
//!   several locked keys, have precedence: they abort an undecided transaction of a lower rank that holds one of their secondaries.
//!   One that was aborted before ranks higher, and otherwise the one with more keys. No two ranks are equal, so two transactions
//!   never abort each other.
//! - **N14** A leader keeps a free key for a request that was overtaken or aborted. It tells other transactions that the key is
//!   locked (`storage/src/store/register/waiters.rs`).

mod ending;
mod preparing;
mod reading;
mod refusing;
mod request;
mod resolution;
mod retries;

use std::time::Duration;

use rondo_ring::ClusterVersion;
use rondo_simulation::reached;
use rondo_storage::Key;
use rondo_storage::store::{Change, Operation};
use rondo_storage::versions::Generation;
use rondo_storage::versions::intent::{Action, Intent, IntentId, Serial, Step};

use crate::Now;
use crate::answer::{Failure, Outcome, WriteAnswer};
use crate::register::RegisterAnswer;
use reading::{Observation, Round};
use refusing::Inquiry;
use retries::Committer;

pub use reading::{READS_AT_ONCE, VALIDATIONS_MAX};
pub use request::{
    Cause, LINES_MAX, Line, READ_BYTES_MAX, TransactionAnswer, TransactionFailure, TransactionRequest, VALUE_BYTES_MAX,
};
pub use resolution::{Manner, Obstacle, Obstacles, Progress, Resolution, Waiter};

/// A request on a register that the driver carries out for a transaction.
#[derive(Clone, Debug)]
pub struct Call {
    /// The key.
    pub key: Key,
    /// What to do.
    pub operation: Operation,
    /// The generation of the intent that the call is about. If that has ended, the intent is gone.
    pub generation: Option<Generation>,
    /// Whether the driver waits for other transactions. Otherwise it only resolves intents that are decided.
    pub waits: bool,
    /// True for a commit that may have been carried out before, and for a question about its outcome.
    pub was_attempted: bool,
    /// True for a read that leaves the intent of its key alone: that is the transaction's own, or what it wants to see.
    pub is_held: bool,
    /// If the transaction has precedence (N13): the number of its attempt, which is its rank.
    pub precedence: Option<u64>,
}

impl Call {
    fn new(key: &Key, operation: Operation) -> Self {
        Self {
            key: key.clone(),
            operation,
            generation: None,
            waits: false,
            was_attempted: false,
            is_held: false,
            precedence: None,
        }
    }

    /// A plain read.
    pub fn read(key: &Key) -> Self {
        Self { waits: true, ..Self::new(key, Operation::Read) }
    }

    /// For `request`, see [`Step::request`].
    fn step(id: &IntentId, request: u64, action: Action) -> Self {
        let step = Step { serial: id.serial, request, action };
        Self { generation: Some(id.serial.generation), ..Self::new(&id.key, Operation::Resolve(Box::new(step))) }
    }
}

/// The result of a [`Call`].
pub type Reply = Result<RegisterAnswer, Failure>;

/// The end of a transaction, for its client.
pub type TransactionResult = Result<TransactionAnswer, TransactionFailure>;

/// What the driver does next, in this order.
#[derive(Clone, Debug, Default)]
pub struct TransactionStep {
    /// The answer for the client. Exactly one turn has it. The calls that follow only tidy up.
    pub answer: Option<TransactionResult>,
    /// The time to wait before the calls.
    pub pause: Duration,
    /// The calls to make, in any order. Their replies go to [`Transaction::on_replies`]. If there are none, the work is done.
    pub calls: Vec<Call>,
}

/// The present time.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// By the monotonic clock.
    pub now: Now,
    /// In µs since 1970.
    pub wall_us: u64,
}

/// What the driver knows of the circumstances of a transaction.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// The cluster version when the transaction arrived.
    pub cluster_version: ClusterVersion,
    /// How many checked keys may be read concurrently, given their sizes. At least 1.
    pub checks_at_once: usize,
    /// How often an attempt reads its unlocked keys in the hope that they stand still, such as [`VALIDATIONS_MAX`].
    pub validations_max: usize,
    /// Whether this node knows the time. Otherwise it leaves checks of values with a TTL to their leaders.
    pub knows_time: bool,
}

/// The state machine of one transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// By bucket and key.
    entries: Vec<Entry>,
    /// The entry with the primary of this attempt, if it locks any key.
    primary: usize,
    /// The write id of all lines.
    id: u64,
    /// Tells the intents of this attempt from all others. Its highest byte makes it the rank (N13).
    attempt: u64,
    kind: Kind,
    terms: Terms,
    deadline: Now,
    phase: Phase,
    /// The entries whose replies are awaited, in the order of the calls.
    asked: Vec<usize>,
    restarts: u32,
    /// Whether another request has aborted one of its attempts.
    was_aborted: bool,
    /// How often this attempt has found a secondary locked.
    conflicts: usize,
    /// The entries that are to be locked if the present attempt fails, which tries without their locks.
    deferred: Vec<usize>,
}

/// A line, and how far it has come.
#[derive(Clone, Debug)]
struct Entry {
    /// Its place in the request.
    line: usize,
    key: Key,
    /// A write, an addition or a check. The line of a read is a check too.
    operation: Operation,
    /// Whether it needs an intent. Otherwise it is validated by reading.
    locks: bool,
    /// The intent of this attempt.
    held: Option<Serial>,
    /// Whether the key may have forgotten an earlier attempt when it took that intent.
    is_in_doubt: bool,
    /// The last read of an unlocked key.
    observation: Option<Observation>,
    written: Option<WriteAnswer>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Reads,
    Checks,
    Writes,
}

/// What the calls under way are for.
#[derive(Clone, Debug)]
enum Phase {
    Reading(Round),
    Preparing,
    /// A reader has found its primary locked, and looks who holds it.
    Probing,
    /// The intents above this entry are removed, to wait for it.
    GivingWay(usize),
    Committing {
        was_attempted: bool,
    },
    /// The primary has forgotten the outcome of the commit, so all written keys are asked.
    Doubting(TransactionFailure),
    Applying,
    Aborting(Ending),
    /// The intents of an attempt that has not committed are removed.
    Removing(Sequel),
    /// Other keys are asked whether a refusal is the true answer.
    Inquiring(Inquiry),
    /// The results of a commit are collected from the receipts.
    Recalling(Committer),
    Releasing,
}

/// Why an attempt ends without a commit.
#[derive(Clone, Debug)]
enum Ending {
    /// This is the answer, if the primary is still there (N9).
    Answer(TransactionResult),
    /// This line does not hold, if the primary is still there (N9).
    Refused(TransactionFailure),
    /// A key has the receipt of the request.
    Repeated,
    /// Unlocked keys have changed, or other transactions hold them.
    Invalidated,
    /// The client has been told of a failure.
    Failed,
}

/// What follows when the intents of an attempt are removed.
#[derive(Clone, Debug)]
enum Sequel {
    End,
    Inquire(Inquiry),
    BeginAgain,
    Recall(Committer),
}

/// After this many restarts, a transaction locks all of its keys (N10).
const OPTIMISTIC_RESTARTS_MAX: u32 = 1;

impl Transaction {
    /// Starts a request that has passed its [check](TransactionRequest::check). `random` must differ for each call.
    pub fn start(request: TransactionRequest, terms: Terms, random: u64, moment: Moment) -> (Self, TransactionStep) {
        assert!(terms.checks_at_once > 0, "invariant: each turn makes progress");
        let (kind, deadline) = (request.kind(), request.deadline);
        let (id, entries) = request.into_entries(terms.cluster_version);
        let (phase, asked, deferred) = (Phase::Preparing, Vec::new(), Vec::new());
        let mut this = Self {
            entries,
            primary: 0,
            id,
            attempt: random,
            kind,
            terms,
            deadline,
            phase,
            asked,
            restarts: 0,
            was_aborted: false,
            conflicts: 0,
            deferred,
        };
        let turn = this.begin(moment);
        (this, turn)
    }

    /// Handles the replies to the calls of the last turn, in their order.
    pub fn on_replies(&mut self, replies: Vec<Reply>, moment: Moment) -> TransactionStep {
        assert_eq!(replies.len(), self.asked.len(), "invariant: each call has one reply");
        let mut replies = Vec::from_iter(std::mem::take(&mut self.asked).into_iter().zip(replies));
        let mut only_reply = || replies.pop().expect("invariant: a step of the primary is one call").1;
        match std::mem::replace(&mut self.phase, Phase::Releasing) {
            Phase::Committing { was_attempted } => self.on_commit(only_reply(), was_attempted, moment),
            Phase::Aborting(ending) => self.on_abort(only_reply(), ending, moment),
            Phase::Probing => self.on_probed(only_reply(), moment),
            Phase::Reading(round) => self.on_reads(replies, round, moment),
            Phase::Preparing => self.on_prepared(replies, moment),
            Phase::GivingWay(entry) => self.on_given_way(replies, entry),
            Phase::Doubting(failure) => self.on_doubted(&replies, failure, moment),
            Phase::Applying => self.on_applied(replies, moment.now),
            Phase::Removing(sequel) => self.go_on(sequel, moment),
            Phase::Inquiring(inquiry) => self.on_inquired(replies, inquiry),
            Phase::Recalling(committer) => self.on_recalled(replies, committer),
            Phase::Releasing => TransactionStep::default(),
        }
    }

    /// Begins an attempt.
    fn begin(&mut self, moment: Moment) -> TransactionStep {
        assert!(self.entries.iter().all(|entry| entry.held.is_none()), "invariant: an attempt begins without intents");
        if moment.now >= self.deadline {
            return TransactionStep::last(Err(TransactionFailure::not_applied(None, Cause::Contended)));
        }
        if self.needs_first_round() { self.read_first_round(moment) } else { self.lock_keys(moment) }
    }

    fn begin_again(&mut self, moment: Moment) -> TransactionStep {
        reached("transactions begun again");
        self.attempt = self.attempt.wrapping_add(1);
        self.conflicts = 0;
        self.restarts += u32::from(self.deferred.is_empty());
        self.deferred.drain(..).for_each(|entry| self.entries[entry].locks = true);
        if self.restarts > OPTIMISTIC_RESTARTS_MAX {
            self.entries.iter_mut().for_each(|entry| entry.locks = true);
        }
        self.begin(moment)
    }

    /// Notes that the client has disconnected. No commit is sent from now on: it could replace what that client writes next.
    pub fn abandon(&mut self, now: Now) {
        self.deadline = self.deadline.min(now);
    }

    /// The name of the step that the last turn has begun, for logs.
    pub fn step(&self) -> &'static str {
        match self.phase {
            Phase::Reading(..) | Phase::Probing => "read",
            Phase::Preparing if !self.holds_primary() => "prepare the primary",
            Phase::Preparing => "prepare the secondaries",
            Phase::GivingWay(_) | Phase::Removing(_) => "drop",
            Phase::Committing { .. } => "commit",
            Phase::Applying => "finish",
            Phase::Aborting(_) => "abort",
            Phase::Inquiring(_) => "confirm the refusal",
            Phase::Doubting(_) | Phase::Recalling(_) => "recall",
            Phase::Releasing => "release",
        }
    }

    /// The key of the primary, once the last turn has begun to apply the secondaries. The next transaction on their keys can
    /// follow immediately, because a leader takes its requests in order.
    pub fn last_key(&self) -> Option<&Key> {
        matches!(self.phase, Phase::Applying).then(|| &self.entries[self.primary].key)
    }

    /// Whether [`on_replies`](Self::on_replies) will parse the values that the last turn reads.
    pub fn parses_values(&self) -> bool {
        matches!(self.phase, Phase::Reading(_)) && self.asked.iter().any(|&at| self.entries[at].change().reads_json())
    }

    /// How often the transaction has begun again, because a key that it read had changed or another node had aborted it.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// A read of each locked key. After a call that has timed out, only these tell which intents the transaction has left.
    pub fn look_at_keys(&self) -> Vec<Call> {
        self.entries.iter().filter(|entry| entry.locks).map(|entry| Call::read(&entry.key)).collect()
    }

    /// Whether the present attempt has laid this intent.
    pub fn has_laid(&self, intent: &Intent) -> bool {
        intent.attempt == self.attempt
    }

    /// Makes a call for each of these entries.
    fn ask(&mut self, phase: Phase, entries: Vec<usize>, call: impl Fn(&Self, usize) -> Call) -> TransactionStep {
        let calls = entries.iter().map(|&entry| call(self, entry)).collect();
        (self.phase, self.asked) = (phase, entries);
        TransactionStep { calls, ..TransactionStep::default() }
    }

    /// Takes a step with the intent of each of these entries.
    fn ask_for_step(&mut self, phase: Phase, entries: Vec<usize>, action: &Action) -> TransactionStep {
        self.ask(phase, entries, |this, entry| Call::step(&this.id_of(entry), this.id, action.clone()))
    }

    fn id_of(&self, entry: usize) -> IntentId {
        let Entry { key, held, .. } = &self.entries[entry];
        IntentId { key: key.clone(), serial: held.expect("invariant: the entry has an intent") }
    }

    fn holds_primary(&self) -> bool {
        self.entries[self.primary].held.is_some()
    }

    /// The entries that meet a condition.
    fn entries_where(&self, condition: impl Fn(&Entry) -> bool) -> Vec<usize> {
        (0..self.entries.len()).filter(|&entry| condition(&self.entries[entry])).collect()
    }

    /// The entries after this one that have an intent.
    fn held_after(&self, entry: usize) -> Vec<usize> {
        (entry + 1..self.entries.len()).filter(|&later| self.entries[later].held.is_some()).collect()
    }

    /// The failure of the transaction if the call for this entry has failed.
    fn failure(&self, entry: usize, reply: Reply, outcome: Outcome) -> TransactionFailure {
        let cause = match reply {
            Err(Failure::Locked(_)) => Cause::Contended,
            Err(failure) => Cause::Key(failure),
            // No node answers like this.
            Ok(_) => Cause::Key(Failure::Busy),
        };
        let outcome = if cause == Cause::Key(Failure::OutcomeForgotten) { Outcome::Unknown } else { outcome };
        TransactionFailure { line: Some(self.entries[entry].line), cause, outcome }
    }

    /// Brings one item of each entry into the order of the request's lines.
    fn by_line<T>(&self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items = Vec::from_iter(self.entries.iter().map(|entry| entry.line).zip(items));
        items.sort_by_key(|(line, _)| *line);
        items.into_iter().map(|(_, item)| item).collect()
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

impl TransactionStep {
    /// The same turn, after this answer.
    fn after(self, answer: TransactionResult) -> Self {
        assert!(self.answer.is_none(), "invariant: a client gets one answer");
        Self { answer: Some(answer), ..self }
    }

    /// The last turn.
    fn last(answer: TransactionResult) -> Self {
        Self::default().after(answer)
    }
}
