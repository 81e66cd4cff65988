//! What passes between a [`Transaction`](super::Transaction) and its driver.
//!
//! A transaction advances in steps. Each [`TransactionStep`] lists [`RegisterCall`]s, which are requests on single
//! registers. The driver makes the calls and hands their [replies](Reply) back, which yields the next step.
//!
//! Most calls create or resolve an *intent*, with which the transaction locks a key until it commits or aborts.

use std::time::Duration;

use rondo_ring::ClusterVersion;
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::Generation;
use rondo_storage::versions::intent::{Action, IntentId, IntentStep};

use super::{TransactionAnswer, TransactionFailure};
use crate::Now;
use crate::answer::Failure;
use crate::register::RegisterAnswer;

/// A request on a register that the driver carries out for a transaction.
#[derive(Clone, Debug)]
pub struct RegisterCall {
    /// The key.
    pub key: Key,
    /// What to do.
    pub operation: Operation,
    /// The bucket's generation when the call's intent was created. If the bucket's mode has changed since, so has its
    /// generation, and the intent is gone.
    pub generation: Option<Generation>,
    /// Whether the driver waits if another transaction has locked the key. Otherwise it only resolves the intents of
    /// transactions that are already decided.
    pub waits: bool,
    /// True for a commit that may have been carried out before, and for a call that asks about its outcome.
    pub was_attempted: bool,
    /// True for a read that leaves the intent of its key alone, because the intent is the transaction's own, or because
    /// the transaction wants to inspect it.
    pub is_held: bool,
    /// Set if the transaction may abort others of a lower rank that are in its way (N13). The value is its own rank.
    pub precedence: Option<u64>,
}

impl RegisterCall {
    pub(super) fn new(key: &Key, operation: Operation) -> Self {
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

    /// A call that commits, aborts, applies or removes one intent. [`request`](IntentStep::request) is the
    /// transaction's write id, or 0 if the caller does not need the result of the write.
    pub(super) fn on_intent(id: &IntentId, request: u64, action: Action) -> Self {
        let step = IntentStep { serial: id.serial, request, action };
        let call = Self::new(&id.key, Operation::Resolve(Box::new(step)));
        Self { generation: Some(id.serial.generation), ..call }
    }
}

/// The result of a [`RegisterCall`].
pub type Reply = Result<RegisterAnswer, Failure>;

/// The end of a transaction, for its client.
pub type TransactionResult = Result<TransactionAnswer, TransactionFailure>;

/// What the driver does next, in this order.
#[derive(Clone, Debug, Default)]
pub struct TransactionStep {
    /// The answer for the client. Exactly one step has it. The calls that follow only tidy up.
    pub answer: Option<TransactionResult>,
    /// The time to wait before the calls.
    pub pause: Duration,
    /// The calls to make, in any order. If there are none, the work is done. Their replies go to
    /// [`Transaction::on_replies`](super::Transaction::on_replies).
    pub calls: Vec<RegisterCall>,
}

/// The current time, by both clocks.
#[derive(Clone, Copy, Debug)]
pub struct ClockReading {
    /// By the monotonic clock.
    pub now: Now,
    /// In µs since 1970.
    pub wall_us: u64,
}

/// The settings and circumstances under which the driver runs a transaction.
#[derive(Clone, Copy, Debug)]
pub struct TransactionOptions {
    /// The cluster version when the transaction arrived.
    pub cluster_version: ClusterVersion,
    /// How many keys may be read concurrently to check their conditions. The driver chooses it by the size of the
    /// values. At least 1.
    pub checks_at_once: usize,
    /// How often an attempt reads its unlocked keys again, hoping to find them unchanged, before it resorts to locks.
    /// Normally [`VALIDATIONS_MAX`](super::VALIDATIONS_MAX).
    pub validations_max: usize,
    /// Whether this node's wall clock can be trusted. If not, it cannot tell whether a value has expired, so the key's
    /// leader evaluates conditions on values with a TTL.
    pub knows_time: bool,
}

impl TransactionStep {
    /// The same step, except that the client first gets this answer.
    pub(super) fn with_answer(self, answer: TransactionResult) -> Self {
        assert!(self.answer.is_none(), "invariant: a client gets one answer");
        Self { answer: Some(answer), ..self }
    }

    /// The same step, except that the driver waits before it makes the calls.
    pub(super) fn with_pause(self, pause: Duration) -> Self {
        Self { pause, ..self }
    }

    /// The last step: the client gets this answer, and no calls follow.
    pub(super) fn last(answer: TransactionResult) -> Self {
        Self::default().with_answer(answer)
    }
}
