//! Defines *intents*, the pending changes that a transaction stores beside the values of its keys, and the requests and
//! responses about them.
//!
//! A transaction has one *line* for each key. A line writes its key, adds to it, or is a *check*, which only tests a
//! condition. The transaction runs in two phases (`docs/internals/registers.md#transactions`):
//!
//! 1. A [`Prepare`] has the key's leader evaluate the line, and store ("lay") the result as an [`Intent`]. The intent
//!    locks the key. The intent on the lowest key is the *primary*, and the others are *secondaries* that point to it.
//! 2. An [`IntentStep`] commits or aborts the primary, which decides the transaction. Further steps apply or remove the
//!    secondaries.
//!
//! For example, a transfer from `a` to `b` sends these requests:
//!
//! | request | to | effect |
//! |---|---|---|
//! | `Prepare` | `a` | `a` gets the primary, as `Role::Undecided`. |
//! | `Prepare` | `b` | `b` gets a `Role::Secondary`, which names the primary. |
//! | `Action::Commit` | `a` | `a` gets its new value. Its intent stays, as `Role::Committed`. |
//! | `Action::Apply` | `b` | `b` gets its new value, and its intent goes. |
//! | `Action::Remove` | `a` | The primary goes. |
//!
//! If its coordinator dies, the next request for `b` follows the secondary to `a`, and learns there whether the
//! transfer has happened.
//!
//! A transaction that is aborted or retried runs again as a new *attempt*, under the same write id, and must not commit
//! twice. An intent that is applied leaves a *receipt* in its key, a record with that id. So a receipt shows that some
//! attempt has committed. But a key keeps only its latest receipts. One that may have dropped this receipt is *in
//! doubt*: it cannot tell whether an earlier attempt has committed.
//!
//! An intent is stored in the metadata of its register's version, so it is replicated, repaired and moved with that
//! version. To lay or remove an intent, the leader writes the same value again under a new dot. This file has the
//! types; the rules are in `row/register/intents.rs`.

pub(crate) mod encoding;

pub use encoding::Encoded;

use crate::row::register::Operation;
use crate::{Generation, Key, Object, Receipt, Sibling};

/// The maximum number of keys in a transaction.
pub const KEYS_MAX: usize = 100;

/// Identifies an intent among all that its key has ever had. Counters never repeat, so an intent that is gone never
/// returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct IntentSerial {
    /// The generation of the key's bucket.
    pub generation: Generation,
    /// The counter in the dot under which the register was first stored with this intent. Never 0.
    pub counter: u64,
}

/// The name of an intent in the whole cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IntentId {
    /// The key on which it lies.
    pub key: Key,
    /// Which intent of that key it is.
    pub serial: IntentSerial,
}

/// The part that an intent has in its transaction. The *primary* is the intent on the lowest locked key, and records
/// the decision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Role {
    /// It is the primary, and the transaction may still commit or be aborted.
    Undecided,
    /// It is the primary, and the transaction has happened. These other intents belong to it.
    Committed(Vec<IntentId>),
    /// It is a secondary, and this primary decides whether it is applied.
    Secondary(IntentId),
}

/// What a request that meets an intent needs to resolve it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lock {
    /// Which intent of the key it is.
    pub serial: IntentSerial,
    /// Whether it is the primary, or else where the primary is.
    pub role: Role,
}

/// What becomes of the register if the intent is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntentEffect {
    /// The register stays as it is: the line is a check, or this is a committed primary whose change is already
    /// applied.
    Nothing,
    /// The register gets this version. Its dot is chosen only when the intent is applied.
    Write(Sibling),
    /// The register gets this version, which is the present one with another TTL.
    Renewal(Sibling),
}

/// One line of a transaction that has been evaluated. No other request can write the key while the intent is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// Its id and its role.
    pub lock: Lock,
    /// The [attempt](Prepare::attempt) that laid it.
    pub attempt: u64,
    /// The receipt to store when the intent is applied. Its dot and its sum (an addition's result) are filled in then.
    /// Until then, its time is when the intent was laid.
    pub receipt: Receipt,
    /// What happens to the register when the intent is applied.
    pub effect: IntentEffect,
    /// Whether reads must wait for the intent, as writes do.
    ///
    /// This is set if the transaction has checks that lay no intent, and are instead verified once the other keys are
    /// locked. Such a transaction takes effect at the moment of that verification, before its commit (N12):
    ///
    /// 1. A transaction locks `a`, and verifies that `b` is still 1.
    /// 2. Bob sets `b` to 2, and then reads `a`.
    /// 3. The transaction counts as earlier than his write, so he must not get the old value of `a`.
    pub blocks_reads: bool,
}

impl Intent {
    /// Whether applying the intent would give the register a new version.
    pub fn writes(&self) -> bool {
        !matches!(self.effect, IntentEffect::Nothing)
    }

    /// Whether it is the primary of a transaction that has happened.
    pub fn is_committed(&self) -> bool {
        matches!(self.lock.role, Role::Committed(_))
    }

    /// Whether the intent stands for a pending change: to this key or, as a committed primary, to its secondaries. It
    /// is false for an intent that only locks a key which its transaction reads or checks.
    pub fn changes_keys(&self) -> bool {
        self.writes() || self.is_committed()
    }

    /// The intent in a [summary](Object::summary), which only tells that there is one. Its effect and its role are
    /// placeholders, so that it carries no value and names no other keys.
    pub(crate) fn summary(&self) -> Self {
        let lock = Lock { serial: self.lock.serial, role: Role::Undecided };
        Self { lock, attempt: self.attempt, receipt: self.receipt, effect: IntentEffect::Nothing, blocks_reads: false }
    }
}

impl Object {
    /// The intent of a register.
    #[inline]
    pub fn intent(&self) -> Option<&Intent> {
        self.register()?.metadata.intent.as_deref()
    }

    /// The register with the value that it has now, whatever becomes of its intent.
    #[must_use]
    pub fn without_intent(mut self) -> Self {
        for version in &mut self.siblings {
            version.metadata.intent = None;
        }
        self
    }

    /// Whether the key has a value or an intent. Then it is in the store's index of key names, which listings scan, and
    /// its row is not reaped.
    #[inline]
    pub fn is_in_use(&self) -> bool {
        if rondo_simulation::mutant("reaps intents") {
            return self.has_value();
        }
        self.has_value() || self.intent().is_some()
    }
}

/// A request about one line of a transaction. Usually it evaluates the line, and lays its intent.
#[derive(Clone, Debug)]
pub struct Prepare {
    /// A write, an addition or a check. All lines of a transaction have the same write id.
    pub line: Operation,
    /// A random number that the lines of one attempt share. A prepare that arrives twice finds its own intent by it.
    pub attempt: u64,
    /// The primary. `None` if this line is to be the primary, or lays no intent.
    pub primary: Option<IntentId>,
    /// What the key is to do.
    pub purpose: PreparePurpose,
}

impl Prepare {
    /// The bit of an [attempt number](Self::attempt) that says that another request has aborted an earlier attempt.
    /// Such a transaction has already waited once, so it goes ahead of the other requests that wait for the key.
    pub const AFTER_ABORT: u64 = 1 << 63;
}

/// What a [`Prepare`] asks of its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreparePurpose {
    /// Evaluate the line, lay its intent, and say whether the key may have forgotten an earlier attempt. From cluster
    /// version 10 on.
    Lay {
        /// Whether reads of the key must wait for the intent too ([`Intent::blocks_reads`]).
        blocks_reads: bool,
    },
    /// The older form of `Lay`, for cluster version 9. It does not report doubt. Instead, the primary's key refuses the
    /// transaction if it is in doubt.
    LayOrRefuse,
    /// Only evaluate the line, and lay no intent.
    Trial,
    /// Only say whether an earlier attempt has committed. A key that is in doubt refuses. From cluster version 10 on.
    Recall,
}

/// A request about one intent. It does nothing to any other intent, so it may be repeated, and may arrive late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentStep {
    /// Which intent of the key is meant.
    pub serial: IntentSerial,
    /// The write id of the transaction, if the sender wants the line's result even after another node has applied the
    /// intent. The result then comes from the receipt with this id. Otherwise 0.
    pub request: u64,
    /// What to do with it.
    pub action: Action,
}

/// What an [`IntentStep`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Applies an undecided primary, and lists these secondaries in it.
    Commit(Vec<IntentId>),
    /// Removes an undecided primary.
    Abort,
    /// Applies a secondary, and removes it.
    Apply,
    /// Removes a secondary whose attempt has not committed, or a committed primary whose secondaries are applied.
    Remove,
    /// Changes nothing, and returns the line's result from its receipt. Unlike `PreparePurpose::Recall`, this is for a
    /// transaction that is already known to have committed.
    Recall,
}

/// The response to a [`Prepare`] or an [`IntentStep`] that has neither written a value nor been refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntentAnswer {
    /// The attempt's intent is stored, with this serial.
    Laid(IntentSerial),
    /// Like `Laid`, but the key may have dropped the receipt of an earlier attempt that has committed. The transaction
    /// can go on only if another key is certain that none has.
    LaidInDoubt(IntentSerial),
    /// A [trial](PreparePurpose::Trial) has found that the line would succeed.
    Holds,
    /// A [recall](PreparePurpose::Recall) has found that no attempt has committed.
    New,
    /// The step has found its intent, and has removed it.
    Removed,
    /// The key has no intent to which the step applies. In response to `Action::Commit`, this means that the attempt
    /// has not committed, and never will.
    Gone,
    /// The key has the receipt of the transaction, so this attempt or another one has committed.
    Repeated,
}
