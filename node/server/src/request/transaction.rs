//! Runs the transactions that this node coordinates ([`Transaction`]).

mod queues;
mod resolving;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rondo_coordinator::transaction::{
    Call, Cause, Line, Manner, Moment, READS_AT_ONCE, Transaction, TransactionAnswer, TransactionFailure,
    TransactionRequest, TransactionResult,
};
use rondo_coordinator::{Failure, Outcome, RegisterAnswer, Trace};
use rondo_simulation::mutant;
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::base::panics::vital;
use crate::request::drive::Driver;
use queues::{Queues, Turns};
use resolving::span;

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
    /// Transactions whose checks and writes have succeeded, with their repetitions.
    pub committed: u64,
    /// Reads of several keys.
    pub read: u64,
    /// Transactions of which a line was refused.
    pub refused: u64,
    /// Transactions that have failed for another reason.
    pub failed: u64,
    /// Attempts that began again, because another node had aborted them.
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
            Ok(TransactionAnswer::Written(_)) => status.committed += 1,
            Ok(TransactionAnswer::Read { .. }) => status.read += 1,
            Err(TransactionFailure {
                cause: Cause::Key(Failure::ConditionFailed { .. } | Failure::NotANumber | Failure::Document(_)),
                ..
            }) => status.refused += 1,
            Err(_) => status.failed += 1,
        });
    }
}

impl Driver {
    pub(crate) async fn transaction(
        self: &Arc<Self>,
        mut request: TransactionRequest,
        trace: Option<Arc<Trace>>,
    ) -> TransactionResult {
        request.attempt.asked_us = self.local.store().clock().fastest_us();
        let keys = request.lines.iter().filter(|line| !line.reads()).map(|Line { key, .. }| key.clone()).collect();
        let on_wait = || self.transactions.count(|status| status.waits += 1);
        let queued = span(trace.as_deref(), "wait for a turn");
        let turns = self.transactions.queues.wait_in_time(keys, self.clock.instant(request.deadline), on_wait).await;
        drop(queued);
        let turns = turns.ok_or(TransactionFailure::not_applied(None, Cause::Contended))?;
        let (client, answered) = oneshot::channel();
        self.transactions.count(|status| status.running += 1);
        // In a task of its own, so that a client that disconnects leaves no intents.
        rondo_host::spawn(self.clone().coordinate_in_turn(request, turns, trace, client));
        let cause = Cause::Key(Failure::TimedOut { required: 0, acked: 0, n: 0, outcome: Outcome::Unknown });
        answered.await.unwrap_or(Err(TransactionFailure { line: None, cause, outcome: Outcome::Unknown }))
    }

    async fn coordinate_in_turn(
        self: Arc<Self>,
        request: TransactionRequest,
        turns: Turns,
        trace: Option<Arc<Trace>>,
        client: oneshot::Sender<TransactionResult>,
    ) {
        // A transaction that is stuck on one key must not hold up those that only share another one. They may abort it by then.
        let (patience, mut work) = (self.patience(), Box::pin(vital(self.coordinate(request, trace, client))));
        let is_done = tokio::time::timeout(patience, &mut work).await.is_ok();
        drop(turns);
        if !is_done {
            work.await;
        }
        self.transactions.count(|status| status.running -= 1);
    }

    async fn coordinate(
        self: &Arc<Self>,
        request: TransactionRequest,
        trace: Option<Arc<Trace>>,
        client: oneshot::Sender<TransactionResult>,
    ) {
        let (mut errand, mut client) =
            (Errand { deadline: request.deadline, trace, caller: Caller::Client }, Some(client));
        let (mut transaction, mut turn) = Transaction::start(request, rondo_host::random(), self.clock.now());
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
            if mutant("abandons transactions") && rondo_host::random() >> 61 == 0 {
                return;
            }
            if !turn.pause.is_zero() {
                sleep(turn.pause).await;
            }
            if client.is_none() {
                errand.deadline = self.clock.now() + TIDYING_MAX;
            }
            tracing::trace!(target: "rondo::transaction", "{}", transaction.step());
            let _span = span(errand.trace.as_deref(), transaction.step());
            let replies = join_all(turn.calls.into_iter().map(|call| self.call_resolving(call, &errand))).await;
            has_timed_out |= replies.iter().any(|reply| matches!(reply, Err(Failure::TimedOut { .. })));
            let moment = Moment { now: self.clock.now(), wall_us: self.local.store().clock().now_us() };
            if client.as_ref().is_some_and(oneshot::Sender::is_closed) {
                transaction.abandon(moment.now);
            }
            turn = transaction.on_replies(replies, moment);
        }
        if has_timed_out && !mutant("leaves intents at the deadline") {
            for reads in transaction.look_at_keys().chunks(READS_AT_ONCE) {
                errand.deadline = self.clock.now() + TIDYING_MAX;
                join_all(reads.iter().map(|read| self.tidy(read.clone(), &transaction, &errand))).await;
            }
        }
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
