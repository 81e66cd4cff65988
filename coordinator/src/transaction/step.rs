//! What passes between a [`Transaction`](super::Transaction) and its driver.
//!
//! A transaction advances in steps. Each [`TransactionStep`] lists [`RegisterCall`]s, which are requests on single
//! registers. The driver makes the calls and hands their [replies](Reply) back, which yields the next step.
//!
//! A transaction locks each key that it writes with an *intent*, which also holds the key's new version. So the steps
//! of a typical transaction create the intents, commit, and apply the intents.
//!
//! A call can meet the intent of another transaction. The driver then *resolves* that intent, by applying it if its
//! transaction has committed or removing it if that has aborted, and repeats the call. The fields `waits`, `ignores_intent`
//! and `precedence` adjust this.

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
    /// For a call about an existing intent, the bucket's generation when the intent was created. If the generation has
    /// risen since, the driver knows without asking a replica that the intent is gone.
    pub generation: Option<Generation>,
    /// Whether the driver waits if an undecided transaction has locked the key. Otherwise the call fails.
    pub waits: bool,
    /// Whether the commit that this call repeats, or asks about, may already have been carried out. If the call fails,
    /// its outcome is then reported as unknown instead of as not applied.
    pub was_attempted: bool,
    /// Whether the driver returns the reply to a read as it is, without resolving or waiting for the key's intent. That
    /// intent is the transaction's own, or one that it wants to inspect.
    pub ignores_intent: bool,
    /// The transaction's rank, if it may abort undecided transactions of a lower rank that are in its way (N13). A
    /// transaction that was aborted before ranks higher, and otherwise the one with more keys.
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
            ignores_intent: false,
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
    /// The answer for the client. Exactly one step of a transaction has it. The calls of that step and of later ones
    /// only remove intents.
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
    /// Keys that are only read or checked are not locked at first, but read repeatedly until two reads agree. This is
    /// how often they are read again before the transaction starts over and locks them. Normally
    /// [`VALIDATIONS_MAX`](super::VALIDATIONS_MAX).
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
