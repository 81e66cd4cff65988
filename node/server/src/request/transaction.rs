//! Coordinates transactions, by carrying out the steps of the [`Transaction`] state machine.
//!
//! A transaction locks each key that it changes by writing an *intent*, the pending change, into the key's register.
//! One of these intents, the *primary*, records whether the transaction commits. Any request can *resolve* an intent
//! that is in its way: it reads the primary, and then applies or discards the change.
//!
//! A transaction that writes the keys `a` and `b` goes roughly like this:
//!
//! ```text
//! prepare   write intents to a (the primary) and b
//! commit    record the decision in a
//! apply     turn b's intent into its value; the client then gets its response
//! release   remove the intent from a
//! ```
//!
//! The state machine works in steps. Each step is a list of *calls*, which are requests on single registers, and the
//! machine gets all their replies at once. `Driver::call` makes a call, and `call_resolving` also resolves the intents
//! of other transactions that block it.
//!
//! On this node, a transaction passes through three stages:
//!
//! 1. `queue_transaction`: it waits for its *turn*, behind this node's other transactions on the same keys
//!    (`transaction/queues.rs`).
//! 2. `transaction`: it reserves memory for the rows that it touches (`transaction/sizes.rs`).
//! 3. `coordinate`: it runs its steps in a task of its own, which goes on after the response until its intents are
//!    removed.

mod queues;
mod resolving;
mod sizes;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rondo_coordinator::transaction::{
    AbortPolicy, Cause, ClockReading, Line, READS_AT_ONCE, RegisterCall, Reply, Transaction, TransactionAnswer,
    TransactionFailure, TransactionOptions, TransactionRequest, TransactionResult, VALIDATIONS_MAX,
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
use queues::{KeyQueues, QueuePositions};
use resolving::span;
use sizes::TransactionSizes;

pub(crate) use resolving::{CallContext, Caller};

/// The time for each step that removes intents after the client has its response.
const TIDYING_MAX: Duration = Duration::from_secs(5);

/// What the transactions of all workers share.
#[derive(Default)]
pub struct Transactions {
    status: Mutex<TransactionStatus>,
    queues: Arc<KeyQueues>,
}

/// What this node has done about transactions since its start, and what is under way.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
///
/// The *sweeper* is the background task that looks for intents on this node's disk, and resolves those left behind.
pub struct TransactionStatus {
    /// Transactions whose checks and writes have succeeded. A client's retry of such a transaction counts too.
    pub committed: u64,
    /// Read-only transactions.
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
    /// Transactions that this node coordinates now. One goes on after its response until it has removed its intents.
    pub running: u64,
    /// Rows with an intent on this disk, at the last sweep.
    pub intents: u64,
    /// The rows among `intents` that have had the same intent for over ten seconds.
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
    turns: QueuePositions,
    trace: Option<Arc<Trace>>,
}

/// A transaction that has its turn and its memory.
struct AdmittedTransaction {
    request: TransactionRequest,
    cluster_version: ClusterVersion,
    trace: Option<Arc<Trace>>,
    sizes: TransactionSizes,
    memory: Arc<Reservation>,
    client: oneshot::Sender<TransactionResult>,
}

fn over_budget() -> TransactionFailure {
    TransactionFailure::not_applied(None, Cause::OverBudget)
}

/// The size of the values that a read has returned.
fn value_bytes(reply: &Reply) -> usize {
    if let Ok(RegisterAnswer::Read(read)) = reply { read.object.values_bytes() } else { 0 }
}

impl Driver {
    /// Waits until the transaction is first in this node's queues for all keys that it locks.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub(crate) async fn queue_transaction(
        &self,
        mut request: TransactionRequest,
        cluster_version: ClusterVersion,
        trace: Option<Arc<Trace>>,
    ) -> Result<ReadyTransaction, TransactionFailure> {
        // `asked_us` is when the request began. A key keeps *receipts* of its recent writes, to recognise retries, and
        // this request's receipts are dated no earlier. So a retry can tell whether the key may have discarded them.
        // The fastest clock of any member is used, so that the receipts of earlier writes are older.
        request.attempt.asked_us = self.local.store().clock().fastest_us();

        let keys = request.locked_keys(cluster_version);
        let deadline = self.clock.instant(request.deadline);
        let on_wait = || self.transactions.count(|status| status.waits += 1);

        let queue_span = span(trace.as_deref(), "wait for a turn");
        let turns = self.transactions.queues.wait_in_time(keys, deadline, on_wait).await;
        drop(queue_span);

        let turns = turns.ok_or(TransactionFailure::not_applied(None, Cause::Contended))?;
        Ok(ReadyTransaction { request, cluster_version, turns, trace })
    }

    /// Runs a transaction that has its turn, and returns the response for its client.
    #[expect(clippy::result_large_err, reason = "it is returned once for each transaction")]
    pub(crate) async fn transaction(
        self: &Arc<Self>,
        ready: ReadyTransaction,
        memory: Arc<Reservation>,
    ) -> TransactionResult {
        let ReadyTransaction { request, cluster_version, turns, trace } = ready;
        // `vital` makes a panic in the work end the process, and not just this request.
        let sizes = vital(self.reserve(&request, &memory)).await.ok_or_else(over_budget)?;

        // The transaction runs in a task of its own, so that a client that disconnects leaves no intents.
        let (client, answered) = oneshot::channel();
        self.transactions.count(|status| status.running += 1);
        let admitted = AdmittedTransaction { request, cluster_version, trace, sizes, memory, client };
        rondo_host::spawn(self.clone().coordinate_in_turn(admitted, turns));

        answered.await.unwrap_or_else(|_| {
            // The task has ended without a response, so the transaction may or may not have committed.
            let cause = Cause::Key(Failure::TimedOut { required: 0, acked: 0, n: 0, outcome: Outcome::Unknown });
            Err(TransactionFailure { line: None, cause, outcome: Outcome::Unknown })
        })
    }

    /// Runs a transaction to its end, but lets it keep its turn only for a limited time.
    async fn coordinate_in_turn(self: Arc<Self>, admitted: AdmittedTransaction, turns: QueuePositions) {
        // A transaction that is stuck on one key must not hold up those that only share another key with it. So after
        // `patience`, the time after which others may abort an undecided transaction, it leaves this node's queues and
        // runs on without its turn. That is safe, because the intents are the real locks. Large rows get extra time.
        let patience = self.patience() + admitted.sizes.time_to_write();

        let turns = Mutex::new(turns);
        let mut work = Box::pin(vital(self.coordinate(admitted, &turns)));
        let is_done = tokio::time::timeout(patience, &mut work).await.is_ok();

        // Gives up the turn on all keys.
        turns.lock().keep_only(None);
        if !is_done {
            work.await;
        }

        self.transactions.count(|status| status.running -= 1);
    }

    /// Runs the steps of a transaction, and sends the response to its client as soon as there is one.
    async fn coordinate(self: &Arc<Self>, admitted: AdmittedTransaction, turns: &Mutex<QueuePositions>) {
        let AdmittedTransaction { request, cluster_version, trace, mut sizes, memory, client } = admitted;
        let only_reads = request.lines.iter().all(Line::reads);
        // `errand` holds what all calls of this transaction share, above all their deadline. A *line* is one operation
        // of the client's request.
        let mut errand =
            CallContext { began: self.clock.now(), deadline: request.deadline, trace, caller: Caller::Client };

        // This is `None` once the client has its response.
        let mut client = Some(client);
        let mut has_timed_out = false;

        let terms = self.transaction_options(cluster_version, &sizes);
        let (mut transaction, mut step) = Transaction::start(request, terms, rondo_host::random(), self.moment());
        loop {
            // A step can have the client's response, calls to make after a `pause`, or both. One without calls is the
            // last.
            if let Some(answer) = step.answer.take() {
                self.transactions.count(|status| status.restarts += u64::from(transaction.restarts()));

                // Sending fails if the client has disconnected.
                let client = client.take().expect("invariant: a client gets one answer");
                drop(client.send(answer));
            }
            if step.calls.is_empty() {
                break;
            }

            // A read-only transaction learns the sizes of its values only by reading them, so it reserves memory for
            // the unknown ones before a step. It has no intents, so waiting for that memory blocks no other request.
            if only_reads && !sizes.are_known() {
                let bytes = sizes.bytes_to_read(memory.budget());
                if !self.resize_in_time(&memory, bytes, errand.deadline).await {
                    // Sizes are unknown only until each key has been read once, which is before any response.
                    let client = client.expect("invariant: the first round precedes the answer");
                    drop(client.send(Err(over_budget())));
                    return;
                }
            }

            if is_abandoned_by_mutant() {
                return;
            }
            if !step.pause.is_zero() {
                sleep(step.pause).await;
            }

            // After the response, the client's deadline no longer applies.
            if client.is_none() {
                errand.deadline = self.clock.now() + TIDYING_MAX + sizes.time_to_write();
            }

            // After the commit, one step applies all intents but the primary. Only in that step does `key_still_locked`
            // return a key, the primary's. The other keys are being unlocked, so the next transactions in their queues
            // may start.
            //
            // The turn on the primary's key is kept until that intent is removed too. Otherwise this node's
            // transactions could lock a busy key without any pause, and other requests would starve.
            if let Some(primary) = transaction.key_still_locked() {
                turns.lock().keep_only(Some(primary));
            }

            tracing::trace!(target: "rondo::transaction", "{}", transaction.step());
            let _span = span(errand.trace.as_deref(), transaction.step());
            // Only the reads of a read-only transaction need to measure their values. The first call shows the step's
            // kind.
            let replies = match step.calls[0].operation {
                Operation::Read if only_reads => self.read_and_measure(step.calls, &mut sizes, &memory, &errand).await,
                _ => self.call_in_chunks(step.calls, &sizes, &errand).await,
            };
            has_timed_out |= replies.iter().any(|reply| matches!(reply, Err(Failure::TimedOut { .. })));

            let moment = self.moment();
            // Once the client has disconnected, no commit may be sent, because it could replace what that client writes
            // next. `abandon` ensures that by moving the machine's deadline to the present. The loop goes on.
            let has_disconnected = client.as_ref().is_some_and(oneshot::Sender::is_closed);
            if has_disconnected {
                transaction.abandon(moment.now);
            }

            // If the machine has much JSON to parse, `aside` runs it on another thread.
            let json_bytes = if transaction.parses_values() { replies.iter().map(value_bytes).sum() } else { 0 };
            (step, transaction) =
                aside(json_bytes, move || (transaction.on_replies(replies, moment), transaction)).await;
        }

        if mutant("leaves intents at the deadline") {
            return;
        }
        if has_timed_out {
            self.remove_leftover_intents(&transaction, &sizes, &mut errand).await;
        }
    }

    /// The settings for the state machine.
    ///
    /// It reads up to `checks_at_once` keys at a time to check their conditions. Keys that it does not write stay
    /// unlocked at first, and are read again up to `validations_max` times, until two reads agree. `knows_time` says
    /// whether this node's wall clock can be trusted for TTLs.
    fn transaction_options(&self, cluster_version: ClusterVersion, sizes: &TransactionSizes) -> TransactionOptions {
        TransactionOptions {
            cluster_version,
            checks_at_once: sizes.rows_at_once(),
            validations_max: VALIDATIONS_MAX,
            knows_time: !self.local.store().clock().is_unknown(),
        }
    }

    /// Makes the calls of one step. If the rows are large, it makes only a few at a time.
    async fn call_in_chunks(
        self: &Arc<Self>,
        calls: Vec<RegisterCall>,
        sizes: &TransactionSizes,
        errand: &CallContext,
    ) -> Vec<Reply> {
        let chunks = sizes.chunks(calls, |call| &call.key);
        if chunks.len() > 1 {
            reached("steps in chunks");
        }

        let mut replies = Vec::new();
        for chunk in chunks {
            // Send no further chunks after the deadline. No call would wait for its reply, so all remaining rows would
            // go out at once.
            let is_first_chunk = replies.is_empty();
            if !is_first_chunk && self.clock.now() >= errand.deadline {
                replies.extend(chunk.iter().map(|call| Err(self.not_sent(call))));
                continue;
            }

            let calls = chunk.into_iter().map(|call| self.call_resolving(call, errand));
            replies.extend(join_all(calls).await);
        }
        replies
    }

    /// The present time, by the monotonic clock and by the wall clock.
    fn moment(&self) -> ClockReading {
        ClockReading { now: self.clock.now(), wall_us: self.local.store().clock().now_us() }
    }

    /// The failure of a call that was not made because the deadline had passed.
    fn not_sent(&self, call: &RegisterCall) -> Failure {
        let n = self.buckets.get(call.key.bucket()).n.get();
        Failure::TimedOut { required: n / 2 + 1, acked: 0, n, outcome: Outcome::NotApplied }
    }

    /// Makes the reads of a read-only transaction, and adjusts its memory to the sizes that they find.
    async fn read_and_measure(
        self: &Arc<Self>,
        reads: Vec<RegisterCall>,
        sizes: &mut TransactionSizes,
        memory: &Reservation,
        errand: &CallContext,
    ) -> Vec<Reply> {
        let replies = join_all(reads.iter().map(|read| self.call_resolving(read.clone(), errand))).await;

        for (read, reply) in reads.into_iter().zip(&replies) {
            sizes.note(read.key, reply);
        }
        memory.set(sizes.known_bytes());

        replies
    }

    /// Resolves the intents that a transaction may have left because a call timed out.
    ///
    /// A deadline often passes in the middle of a step. Without this, other requests would wait for a coordinator that
    /// has given up, and then miss their own deadlines.
    async fn remove_leftover_intents(
        self: &Arc<Self>,
        transaction: &Transaction,
        sizes: &TransactionSizes,
        errand: &mut CallContext,
    ) {
        // `reads_of_locked_keys` returns a read of each key that the transaction locks.
        for chunk in sizes.chunks(transaction.reads_of_locked_keys(), |read| &read.key) {
            for reads in chunk.chunks(READS_AT_ONCE) {
                errand.deadline = self.clock.now() + TIDYING_MAX;
                join_all(reads.iter().map(|read| self.remove_leftover_intent(read.clone(), transaction, errand))).await;
            }
        }
    }

    /// Reads one key. If the transaction has left an intent there, resolves it as any other request could.
    async fn remove_leftover_intent(
        self: &Arc<Self>,
        read: RegisterCall,
        transaction: &Transaction,
        errand: &CallContext,
    ) {
        let key = read.key.clone();
        let Ok(RegisterAnswer::Read(read)) = self.call(read, errand).await else { return };

        if let Some(intent) = read.object.intent()
            && transaction.has_laid(intent)
        {
            // `Aborting`: if the transaction is still undecided, abort it at once. If it has committed, the intent is
            // applied.
            self.resolve(&key, &intent.lock, AbortPolicy::Aborting, errand).await;
        }
    }
}

/// In the simulator, a mutant makes the coordinator give up before one step in eight.
fn is_abandoned_by_mutant() -> bool {
    if !mutant("abandons transactions") {
        return false;
    }
    rondo_host::random() >> 61 == 0
}
