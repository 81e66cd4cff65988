//! Transactions: several registers change together, or not at all (docs/decisions/0099-transactions.md).
//!
//! The protocol is Percolator's (Peng and Dabek, OSDI 2010) without timestamps. Each line lays an
//! [intent](rondo_storage::versions::intent) on its key. The one on the lowest key is the *home*, and records the decision. The
//! client's node coordinates, and stores nothing. [`Transaction`] is its part, and each step is a request on a register:
//!
//! 1. Prepare the home, and then all other keys at once (`preparing.rs`).
//! 2. Commit the home, which lists the other intents in it. Now the transaction has happened (`ending.rs`).
//! 3. Apply the others, answer, and release the home.
//!
//! Any request that meets an intent can complete or abort its transaction (`resolution.rs`). Clocks decide only when to abort.
//!
//! - **N1** Every line lays an intent, also a check. A write or a prepare that meets an intent is refused as `Locked`, resolves it, and
//!   tries again. A repeated prepare of the same attempt gets its own intent back.
//! - **N2** The home is acknowledged before other intents are sent. An intent's id has the counter of the version that laid it. So a
//!   home that is gone never returns.
//! - **N3** Commit and abort act only on an undecided home with that id.
//! - **N4** An intent is applied if its home is committed and lists it. It is removed if the home is gone, or does not list it.
//! - **N5** The client is answered, and the home is released, only when all listed intents are applied.
//! - **N6** A read that meets a new version in a member asks the home. If that is undecided, the old value is the answer. Otherwise it
//!   resolves the intent and reads again. It waits for a coordinator only if the value has expired beside the intent.
//! - **N7** Before a transaction waits for a key, it removes its intents from higher keys. So waits form no circle.
//! - **N8** Commit and apply leave receipts, and a prepare does not. A repetition has the same home, and stops at its receipt there.
//!   An attempt begins again only if it is certain that it has not committed.
//! - **N9** An answer without a commit counts only if the coordinator's own abort still finds the home. Otherwise another attempt of
//!   the request may have caused a refusal, and keys may have changed between two checks.
//! - **N10** A read of several keys reads all twice, and compares how they appear. If they differ, it reads them under checks (`reading.rs`).
//! - **N11** A refusal names the first line that does not hold. Earlier lines without an intent are judged after the abort (`refusing.rs`).

mod ending;
mod preparing;
mod reading;
mod refusing;
mod request;
mod resolution;

use std::time::Duration;

use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::Generation;
use rondo_storage::versions::intent::{Action, Intent, IntentId, Serial, Step};

use crate::Now;
use crate::answer::{Failure, Outcome, ReadAnswer, WriteAnswer};
use crate::register::RegisterAnswer;
use reading::Round;

pub use reading::READS_AT_ONCE;
pub use request::{
    Cause, LINES_MAX, Line, READ_BYTES_MAX, TransactionAnswer, TransactionFailure, TransactionRequest, VALUE_BYTES_MAX,
};
pub use resolution::{Manner, Progress, Resolution, Waiter, beside_expired_value, obstacle};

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
    /// True for a commit that may have been carried out before.
    pub was_attempted: bool,
    /// True for a read of a key that the transaction itself has checked. The intent that it meets is its own.
    pub is_held: bool,
}

impl Call {
    fn new(key: &Key, operation: Operation) -> Self {
        Self { key: key.clone(), operation, generation: None, waits: false, was_attempted: false, is_held: false }
    }

    /// A plain read.
    pub fn read(key: &Key) -> Self {
        Self::new(key, Operation::Read)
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
pub struct Turn {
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

/// The state machine of one transaction.
#[derive(Clone, Debug)]
pub struct Transaction {
    /// By bucket and key. The first is the home.
    entries: Vec<Entry>,
    /// The write id of all lines.
    id: u64,
    /// Tells the intents of this attempt from all others.
    attempt: u64,
    kind: Kind,
    began: Now,
    deadline: Now,
    phase: Phase,
    /// The entries whose replies are awaited, in the order of the calls.
    asked: Vec<usize>,
    restarts: u32,
}

/// A line, and how far it has come.
#[derive(Clone, Debug)]
struct Entry {
    /// Its place in the request.
    line: usize,
    key: Key,
    /// A write, an addition or a check. The line of a read is a check too.
    operation: Operation,
    /// The intent of this attempt.
    held: Option<Serial>,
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
    /// The round has read these of the first entries.
    Reading(Round, Vec<ReadAnswer>),
    Preparing,
    /// The intents above this entry are removed, to wait for it.
    GivingWay(usize),
    Committing {
        was_attempted: bool,
    },
    Applying,
    Aborting(Ending),
    /// The intents of an attempt that has not committed are removed.
    Removing(Sequel),
    /// The lines before this refused one are judged.
    Trying(TransactionFailure),
    /// The results of an earlier attempt are collected.
    Recalling,
    Releasing,
}

/// Why an attempt ends without a commit.
#[derive(Clone, Debug)]
enum Ending {
    /// This is the answer, if the home is still there (N9).
    Answer(TransactionResult),
    /// This line does not hold, if the home is still there (N9).
    Refused(TransactionFailure),
    /// A key has the receipt of the request.
    Repeated,
    /// The client has been told of a failure.
    Failed,
}

/// What follows when the intents of an attempt are removed.
#[derive(Clone, Debug)]
enum Sequel {
    End,
    /// These entries come before the refused line, and are not judged yet.
    Try(Vec<usize>, TransactionFailure),
    BeginAgain,
    Recall,
}

impl Transaction {
    /// Starts a request that has passed its [check](TransactionRequest::check). `random` must differ for each call.
    pub fn start(request: TransactionRequest, random: u64, now: Now) -> (Self, Turn) {
        let (kind, deadline) = (request.kind(), request.deadline);
        let (id, entries) = request.into_entries();
        let (phase, asked) = (Phase::Preparing, Vec::new());
        let mut this = Self { entries, id, attempt: random, kind, began: now, deadline, phase, asked, restarts: 0 };
        let turn = if kind == Kind::Reads { this.read_on(Round::First, Vec::new()) } else { this.prepare_home(now) };
        (this, turn)
    }

    /// Handles the replies to the calls of the last turn, in their order.
    pub fn on_replies(&mut self, replies: Vec<Reply>, moment: Moment) -> Turn {
        assert_eq!(replies.len(), self.asked.len(), "invariant: each call has one reply");
        let (mut replies, now) = (Vec::from_iter(std::mem::take(&mut self.asked).into_iter().zip(replies)), moment.now);
        let mut only_reply = || replies.pop().expect("invariant: a step of the home is one call").1;
        match std::mem::replace(&mut self.phase, Phase::Releasing) {
            Phase::Committing { was_attempted } => self.on_commit(only_reply(), was_attempted, now),
            Phase::Aborting(ending) => self.on_abort(only_reply(), ending, now),
            Phase::Reading(round, reads) => self.on_reads(replies, round, reads, moment),
            Phase::Preparing => self.on_prepared(replies, moment),
            Phase::GivingWay(entry) => self.on_given_way(replies, entry),
            Phase::Applying => self.on_applied(replies, now),
            Phase::Removing(sequel) => self.go_on(sequel, now),
            Phase::Trying(refusal) => self.on_tried(replies, refusal),
            Phase::Recalling => self.on_recalled(replies),
            Phase::Releasing => Turn::default(),
        }
    }

    /// Notes that the client has disconnected. No commit is sent from now on: it could replace what that client writes next.
    pub fn abandon(&mut self, now: Now) {
        self.deadline = self.deadline.min(now);
    }

    /// The name of the step that the last turn has begun, for logs.
    pub fn step(&self) -> &'static str {
        match self.phase {
            Phase::Reading(..) => "read",
            Phase::Preparing if self.entries[0].held.is_none() => "prepare the home",
            Phase::Preparing => "prepare the others",
            Phase::GivingWay(_) | Phase::Removing(_) => "drop",
            Phase::Committing { .. } => "commit",
            Phase::Applying => "finish",
            Phase::Aborting(_) => "abort",
            Phase::Trying(_) => "judge earlier lines",
            Phase::Recalling => "recall",
            Phase::Releasing => "release",
        }
    }

    /// How often the transaction has begun again, because another node had aborted it.
    pub fn restarts(&self) -> u32 {
        self.restarts
    }

    /// A read of each key. After a call that has timed out, only these tell which intents the transaction has left.
    pub fn look_at_keys(&self) -> Vec<Call> {
        self.entries.iter().map(|entry| Call::read(&entry.key)).collect()
    }

    /// Whether the present attempt has laid this intent.
    pub fn has_laid(&self, intent: &Intent) -> bool {
        intent.attempt == self.attempt
    }

    /// Makes a call for each of these entries.
    fn ask(&mut self, phase: Phase, entries: Vec<usize>, call: impl Fn(&Self, usize) -> Call) -> Turn {
        let calls = entries.iter().map(|&entry| call(self, entry)).collect();
        (self.phase, self.asked) = (phase, entries);
        Turn { calls, ..Turn::default() }
    }

    /// Takes a step with the intent of each of these entries.
    fn ask_for_step(&mut self, phase: Phase, entries: Vec<usize>, action: &Action) -> Turn {
        self.ask(phase, entries, |this, entry| Call::step(&this.id_of(entry), this.id, action.clone()))
    }

    fn id_of(&self, entry: usize) -> IntentId {
        let Entry { key, held, .. } = &self.entries[entry];
        IntentId { key: key.clone(), serial: held.expect("invariant: the entry has an intent") }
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

impl Turn {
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
