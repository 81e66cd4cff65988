//! Intents: what a transaction stores beside the value of a register until it is decided.
//!
//! A transaction has one *line* for each key. It runs in two phases (`docs/internals/registers.md#transactions`):
//!
//! 1. A [`Prepare`] has the key's leader evaluate the line, and store ("lay") the result as an [`Intent`]. The intent
//!    locks the key. The intent on the lowest key is the *primary*, and the others are *secondaries* that point to it.
//! 2. A [`IntentStep`] commits or aborts the primary, which decides the transaction. Further steps apply or remove the
//!    secondaries.
//!
//! A line writes its key, adds to it, or is a *check*, which only tests a condition. A transaction that is aborted or
//! retried runs again as a new *attempt*, under the same write id. An intent that is applied leaves a receipt with that
//! id, so a receipt shows that some attempt has committed. A key may forget old receipts, and is then *in doubt*.
//!
//! An intent is a part of its register's version. So it is accepted, repaired and moved with that version, and no other
//! code has to know about it. This file has the types; the rules are in `row/register/intents.rs`.

pub(crate) mod encoding;

pub use encoding::Encoded;

use crate::row::register::Operation;
use crate::{Generation, Key, Object, Receipt, Sibling};

/// The maximum number of keys in a transaction.
pub const KEYS_MAX: usize = 100;

/// What tells an intent from all others of its key. Counters never repeat, so an intent that is gone never returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct IntentSerial {
    /// The generation of the key's bucket.
    pub generation: Generation,
    /// The counter of the version that laid the intent. Never 0.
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

/// The part that an intent has in its transaction. The *primary* is the intent on the lowest locked key, and records the decision.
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
    /// Where its fate is decided.
    pub role: Role,
}

/// What becomes of the register if the intent is applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntentEffect {
    /// It stays as it is: the line is a check, or the primary has been applied.
    Nothing,
    /// It gets this version. The dot by which clients know the version is chosen at that moment.
    Write(Sibling),
    /// It gets this version, which is the present one with another TTL.
    Renewal(Sibling),
}

/// One line of a transaction that has been evaluated. No other request can write the key while the intent is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// Its id and its role.
    pub lock: Lock,
    /// The [attempt](Prepare::attempt) that laid it.
    pub attempt: u64,
    /// The receipt that it leaves when it is applied, without its dot and its sum. Until then, its time is when the intent was laid.
    pub receipt: Receipt,
    /// What happens to the register when the intent is applied.
    pub effect: IntentEffect,
    /// Whether reads must wait for the intent too. That is so if its transaction has checks that lay no intent, and are
    /// instead verified once the other keys are locked. Such a transaction takes effect at that moment, which is before
    /// its commit, so a read must no longer return the old value (N12).
    pub blocks_reads: bool,
}

impl Intent {
    /// Whether it has a version that the register may yet get.
    pub fn writes(&self) -> bool {
        !matches!(self.effect, IntentEffect::Nothing)
    }

    /// Whether it is the primary of a transaction that has happened.
    pub fn is_committed(&self) -> bool {
        matches!(self.lock.role, Role::Committed(_))
    }

    /// Whether the intent stands for a pending change to this key or to others. The intent of a read or a check does
    /// not.
    pub fn changes_keys(&self) -> bool {
        self.writes() || self.is_committed()
    }

    /// The intent in a [summary](Object::summary), which only tells that there is one. It has no value and no keys.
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
    /// Like `Lay`, at cluster version 9. There, only the primary decides on a retry, and refuses one that it may have forgotten.
    LayOrRefuse,
    /// Only evaluate the line, and lay no intent.
    Trial,
    /// Only say whether the transaction has committed. From cluster version 10 on.
    Recall,
}

/// A request about one intent. It does nothing to any other intent, so it may be repeated, and may arrive late.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IntentStep {
    /// Which intent of the key is meant.
    pub serial: IntentSerial,
    /// The write id of the transaction, if the sender wants its result even after another node has applied it. Otherwise 0.
    pub request: u64,
    /// What to do with it.
    pub action: Action,
}

/// What a [`IntentStep`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Applies an undecided primary, and lists these secondaries in it.
    Commit(Vec<IntentId>),
    /// Removes an undecided primary.
    Abort,
    /// Applies a secondary, and removes it.
    Apply,
    /// Removes a secondary that does not count, or a committed primary whose secondaries are applied.
    Remove,
    /// Only looks for the receipt.
    Recall,
}

/// The response to a [`Prepare`] or a [`IntentStep`] that has neither written a value nor been refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IntentAnswer {
    /// The key has this intent of the attempt.
    Laid(IntentSerial),
    /// Like `Laid`, but the key may have forgotten that an earlier attempt has committed.
    LaidInDoubt(IntentSerial),
    /// The line of a [trial](PreparePurpose::Trial) holds.
    Holds,
    /// A [recall](PreparePurpose::Recall) has found that no attempt has committed.
    New,
    /// The step has found its intent, and has removed it.
    Removed,
    /// The key has no intent to which the step applies. After a commit: the attempt has not committed, and never will.
    Gone,
    /// The key has the receipt of the transaction, so this attempt or another one has committed.
    Repeated,
}
