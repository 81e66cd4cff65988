//! Runs the transactions that this node coordinates ([`Transaction`]).

mod queues;
mod resolving;
mod sizes;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rondo_coordinator::transaction::{
    Call, Cause, Line, Manner, Moment, READS_AT_ONCE, Reply, Terms, Transaction, TransactionAnswer, TransactionFailure,
    TransactionRequest, TransactionResult, VALIDATIONS_MAX,
};
use rondo_coordinator::{Failure, Outcome, RegisterAnswer, Trace};
use rondo_ring::ClusterVersion;
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::base::aside::aside;
use crate::base::budget::Reservation;
use crate::base::panics::vital;
use crate::request::drive::Driver;
use queues::{Queues, Turns};
use resolving::span;
use sizes::Sizes;

pub(crate) use resolving::{Caller, Errand};

/// The time for each step that removes intents after the client has its answer.
const TIDYING_MAX: Duration = Duration::from_secs(5);

/// What the transactions of all workers share.
#[derive(Default)]
pub struct Transactions {
    status: Mutex<TransactionStatus>,
    queues: Arc<Queues>,
}

/// What this node has done about transactions since its start, and what is under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransactionStatus {
    /// Transactions whose checks and writes have succeeded, with their retries.
    pub committed: u64,
    /// Reads of several keys.
    pub read: u64,
    /// Transactions of which a line was refused.
    pub refused: u64,
    /// Transactions that have failed for another reason.
    pub failed: u64,
    /// Attempts that began again, because a key that they read had changed or another node had aborted them.
    pub restarts: u64,
    /// Writes and transactions that had to wait for a transaction.
    pub waits: u64,
    /// Undecided transactions that a waiting request or the sweeper has aborted.
    pub aborts: u64,
    /// Intents that a request or the sweeper has resolved in the place of their coordinator.
    pub resolved: u64,
    /// Transactions that this node coordinates now. One goes on after its answer until it has removed its intents.
    pub running: u64,
    /// Rows with an intent on this disk, at the last sweep.
    pub intents: u64,
    /// Those of them that have had the same intent for over ten seconds.
    pub stuck_intents: u64,
}

impl Transactions {
    /// The present counts.
    pub fn status(&self) -> TransactionStatus {
        *self.status.lock()
    }

    pub(crate) fn count(&self, change: impl FnOnce(&mut TransactionStatus)) {
        change(&mut self.status.lock());
    }

    pub(crate) fn count_result(&self, result: &TransactionResult) {
        self.count(|status| match result {
            Ok(TransactionAnswer::Written(_) | TransactionAnswer::Replayed(_)) => status.committed += 1,
            Ok(TransactionAnswer::Read { .. }) => status.read += 1,
            Err(TransactionFailure {
                cause: Cause::Key(Failure::ConditionFailed { .. } | Failure::NotANumber | Failure::Document(_)),
                ..
            }) => status.refused += 1,
            Err(_) => status.failed += 1,
        });
    }
}

/// A transaction that is first in this node's queues for all keys that it locks.
pub struct ReadyTransaction {
    request: TransactionRequest,
    cluster_version: ClusterVersion,
    turns: Turns,
    trace: Option<Arc<Trace>>,
}

/// A transaction that has its memory.
struct Job {
    request: TransactionRequest,
    cluster_version: ClusterVersion,
    trace: Option<Arc<Trace>>,
    sizes: Sizes,
    memory: Arc<Reservation>,
    client: oneshot::Sender<TransactionResult>,
}

fn over_budget() -> TransactionFailure {
    TransactionFailure::not_applied(None, Cause::OverBudget)
}

fn value_bytes(reply: &Reply) -> usize {
    if let Ok(RegisterAnswer::Read(read)) = reply { read.object.values_bytes() } else { 0 }
}

impl Driver {
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub(crate) async fn queue_transaction(
        &self,
        mut request: TransactionRequest,
        cluster_version: ClusterVersion,
        trace: Option<Arc<Trace>>,
    ) -> Result<ReadyTransaction, TransactionFailure> {
        request.attempt.asked_us = self.local.store().clock().fastest_us();
        let keys = request.locked_keys(cluster_version);
        let on_wait = || self.transactions.count(|status| status.waits += 1);
        let queued = span(trace.as_deref(), "wait for a turn");
        let turns = self.transactions.queues.wait_in_time(keys, self.clock.instant(request.deadline), on_wait).await;
        drop(queued);
        let turns = turns.ok_or(TransactionFailure::not_applied(None, Cause::Contended))?;
        Ok(ReadyTransaction { request, cluster_version, turns, trace })
    }

    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub(crate) async fn transaction(
        self: &Arc<Self>,
        ready: ReadyTransaction,
        memory: Arc<Reservation>,
    ) -> TransactionResult {
        let ReadyTransaction { request, cluster_version, turns, trace } = ready;
        let sizes = vital(self.reserve(&request, &memory)).await.ok_or_else(over_budget)?;
        let (client, answered) = oneshot::channel();
        self.transactions.count(|status| status.running += 1);
        // In a task of its own, so that a client that disconnects leaves no intents.
        let job = Job { request, cluster_version, trace, sizes, memory, client };
        rondo_host::spawn(self.clone().coordinate_in_turn(job, turns));
        let cause = Cause::Key(Failure::TimedOut { required: 0, acked: 0, n: 0, outcome: Outcome::Unknown });
        answered.await.unwrap_or(Err(TransactionFailure { line: None, cause, outcome: Outcome::Unknown }))
    }

    async fn coordinate_in_turn(self: Arc<Self>, job: Job, turns: Turns) {
        // A transaction that is stuck on one key must not hold up those that only share another one. They may abort it by then.
        let patience = self.patience() + job.sizes.time_to_write();
        let turns = Mutex::new(turns);
        let mut work = Box::pin(vital(self.coordinate(job, &turns)));
        let is_done = tokio::time::timeout(patience, &mut work).await.is_ok();
        turns.lock().keep_only(None);
        if !is_done {
            work.await;
        }
        self.transactions.count(|status| status.running -= 1);
    }

    async fn coordinate(self: &Arc<Self>, job: Job, turns: &Mutex<Turns>) {
        let Job { request, cluster_version, trace, mut sizes, memory, client } = job;
        let only_reads = request.lines.iter().all(Line::reads);
        let (mut errand, mut client) = (
            Errand { began: self.clock.now(), deadline: request.deadline, trace, caller: Caller::Client },
            Some(client),
        );
        let knows_time = !self.local.store().clock().is_unknown();
        let terms = Terms {
            cluster_version,
            checks_at_once: sizes.rows_at_once(),
            validations_max: VALIDATIONS_MAX,
            knows_time,
        };
        let (mut transaction, mut turn) = Transaction::start(request, terms, rondo_host::random(), self.moment());
        let mut has_timed_out = false;
        loop {
            if let Some(answer) = turn.answer.take() {
                self.transactions.count(|status| status.restarts += u64::from(transaction.restarts()));
                // The client may have disconnected.
                drop(client.take().expect("invariant: a client gets one answer").send(answer));
            }
            if turn.calls.is_empty() {
                break;
            }
            // Sizes are unknown only in the first round of reads, so a transaction that waits here has no intents.
            if only_reads
                && !sizes.are_known()
                && !self.resize_in_time(&memory, sizes.bytes_to_read(memory.budget()), errand.deadline).await
            {
                drop(client.expect("invariant: the first round precedes the answer").send(Err(over_budget())));
                return;
            }
            if mutant("abandons transactions") && rondo_host::random() >> 61 == 0 {
                return;
            }
            if !turn.pause.is_zero() {
                sleep(turn.pause).await;
            }
            if client.is_none() {
                errand.deadline = self.clock.now() + TIDYING_MAX + sizes.time_to_write();
            }
            // The primary keeps its turn until it is released. Otherwise this node's transactions could hold a busy key without
            // any gap, and other requests would starve.
            if let Some(primary) = transaction.last_key() {
                turns.lock().keep_only(Some(primary));
            }
            tracing::trace!(target: "rondo::transaction", "{}", transaction.step());
            let _span = span(errand.trace.as_deref(), transaction.step());
            let replies = match turn.calls[0].operation {
                Operation::Read if only_reads => self.read_and_measure(turn.calls, &mut sizes, &memory, &errand).await,
                _ => self.call_in_chunks(turn.calls, &sizes, &errand).await,
            };
            has_timed_out |= replies.iter().any(|reply| matches!(reply, Err(Failure::TimedOut { .. })));
            let moment = self.moment();
            if client.as_ref().is_some_and(oneshot::Sender::is_closed) {
                transaction.abandon(moment.now);
            }
            let json_bytes = if transaction.parses_values() { replies.iter().map(value_bytes).sum() } else { 0 };
            (turn, transaction) =
                aside(json_bytes, move || (transaction.on_replies(replies, moment), transaction)).await;
        }
        if has_timed_out && !mutant("leaves intents at the deadline") {
            for chunk in sizes.chunks(transaction.look_at_keys(), |read| &read.key) {
                for reads in chunk.chunks(READS_AT_ONCE) {
                    errand.deadline = self.clock.now() + TIDYING_MAX;
                    join_all(reads.iter().map(|read| self.tidy(read.clone(), &transaction, &errand))).await;
                }
            }
        }
    }

    async fn call_in_chunks(self: &Arc<Self>, calls: Vec<Call>, sizes: &Sizes, errand: &Errand) -> Vec<Reply> {
        let mut replies = Vec::new();
        let chunks = sizes.chunks(calls, |call| &call.key);
        if chunks.len() > 1 {
            reached("steps in chunks");
        }
        for chunk in chunks {
            // After the deadline, no call waits for its reply. All remaining rows would be sent at once.
            if !replies.is_empty() && self.clock.now() >= errand.deadline {
                replies.extend(chunk.iter().map(|call| Err(self.not_sent(call))));
            } else {
                replies.extend(join_all(chunk.into_iter().map(|call| self.call_resolving(call, errand))).await);
            }
        }
        replies
    }

    fn moment(&self) -> Moment {
        Moment { now: self.clock.now(), wall_us: self.local.store().clock().now_us() }
    }

    fn not_sent(&self, call: &Call) -> Failure {
        let n = self.buckets.get(call.key.bucket()).n.get();
        Failure::TimedOut { required: n / 2 + 1, acked: 0, n, outcome: Outcome::NotApplied }
    }

    async fn read_and_measure(
        self: &Arc<Self>,
        reads: Vec<Call>,
        sizes: &mut Sizes,
        memory: &Reservation,
        errand: &Errand,
    ) -> Vec<Reply> {
        let replies = join_all(reads.iter().map(|read| self.call_resolving(read.clone(), errand))).await;
        reads.into_iter().zip(&replies).for_each(|(read, reply)| sizes.note(read.key, reply));
        memory.set(sizes.known_bytes());
        replies
    }

    /// Resolves the intent that a transaction has left on one key, as any other request could. A deadline often passes in the
    /// middle of a step. Others would wait for a coordinator that has given up, and then miss their own deadlines.
    async fn tidy(self: &Arc<Self>, read: Call, transaction: &Transaction, errand: &Errand) {
        let key = read.key.clone();
        let Ok(RegisterAnswer::Read(read)) = self.call(read, errand).await else { return };
        if let Some(intent) = read.object.intent().filter(|intent| transaction.has_laid(intent)) {
            self.resolve(&key, &intent.lock, Manner::Aborting, errand).await;
        }
    }
}
