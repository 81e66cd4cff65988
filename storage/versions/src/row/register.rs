//! Evaluates a client's request on a key of a linearizable bucket, a [register](crate::register).
//!
//! The store first makes sure that this node leads the key and has its latest version. Then:
//!
//! 1. [`evaluate`] returns a [`RegisterVerdict`]: either the register stays as it is, or it gets a [`NextVersion`].
//! 2. For a next version, the store chooses a dot, and [`NextVersion::write`] puts the version into the register.
//!
//! A leader sometimes writes the present value again under a new dot, for example to have a majority accept it in its
//! own round. Clients must not see a new ETag or context for that, so they know a version by its first dot, its *name*.
//!
//! A new request takes the path `evaluate`, `evaluate_anew`, `write`. The rest of the file keeps a write from being
//! applied twice. A write can have several *attempts*, in two ways:
//!
//! | who got no response | what it does | how the leader can tell | response if already applied |
//! |---|---|---|---|
//! | the client | *retries* with the same `Idempotency-Key` | `attempt.is_retry`, if marked | `Replayed` |
//! | a forwarding node | *resends* the same request | `attempted_after` is set | `Written` |
//!
//! An attempt that is applied leaves a receipt in the row, and `RequestHistory` holds the decoded receipts. Say an
//! addition of 1 has made the number 8. A later attempt finds the receipt, and gets 8 again without adding. If it finds
//! none, it is evaluated as new. But rows forget old receipts, so an attempt is refused if its receipt may be gone.
//!
//! The register is an `Object`, and `register()` returns its one version. A write is a `Change`, and `facts` is what
//! this node knows, such as the time and the cluster version. A *renewal* is a write that only sets a new TTL.
//!
//! `register/operation.rs` has the requests, `register/new_version.rs` computes the value that a write stores, and
//! `register/intents.rs` handles the requests of transactions.

mod intents;
mod new_version;
mod operation;

use bytes::Bytes;
use rondo_simulation::mutant;

use new_version::{ValueError, new_value, new_version};
pub use operation::Operation;

use super::{Refusal, RequestHistory, WriteFacts, retry};
use crate::document::DocumentError;
use crate::intent::{IntentAnswer, Lock};
use crate::{ActorId, CausalContext, Change, Conflict, Dot, ETag, Metadata, Object, Receipt, Round, Sibling};

/// The leader's decision on a request.
#[derive(Clone, Debug, PartialEq)]
pub enum RegisterOutcome {
    /// The client gets the present version. For a check: its condition holds.
    Read,
    /// The write was carried out, now or by an earlier attempt.
    Written {
        /// The name of the version.
        dot: Dot,
        /// The new number after an addition.
        sum: Option<i64>,
    },
    /// Like `Written`, but the write was certainly made by an earlier request of the client, which is told that it has
    /// retried. A request that only a node has sent twice gets `Written`.
    Replayed {
        /// The name of the version.
        dot: Dot,
        /// The new number after an addition.
        sum: Option<i64>,
    },
    /// The condition does not hold, or there is a later version than the client has seen. Nothing was written.
    Refused {
        /// The ETag of the present value.
        etag: Option<ETag>,
        /// The context of the present version.
        context: CausalContext,
    },
    /// The value is not a whole number, or the sum is out of range. Nothing was written.
    NotANumber,
    /// The edit of the JSON is not possible, or the sum is out of bounds. Nothing was written.
    Invalid(DocumentError),
    /// A later line of the same batch has taken effect (V16). Nothing was written.
    Overtaken,
    /// The key has the intent of a transaction, which must be resolved first. Nothing was written.
    Locked(Box<Lock>),
    /// The result of a transaction's request to store or resolve an intent.
    Intent(IntentAnswer),
}

/// What a request does to the register.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a request for a short time")]
pub enum RegisterVerdict<'a> {
    /// The present version stays.
    Keep(UnchangedRegister),
    /// The register gets another version.
    Write(NextVersion<'a>),
}

/// The decision on a request that leaves the register as it is.
#[derive(Debug)]
pub struct UnchangedRegister {
    /// The response.
    pub outcome: RegisterOutcome,
    /// The receipts to store if the version is [written again](Self::write_again).
    history: Option<RequestHistory>,
}

/// The next version of a register. It only lacks its dot.
#[derive(Debug)]
pub struct NextVersion<'a> {
    version: Sibling,
    origin: Origin<'a>,
    /// `None` if the row keeps its receipts as they are, or may have none.
    history: Option<RequestHistory>,
}

/// Where the next version comes from.
#[derive(Debug)]
enum Origin<'a> {
    /// It is the value of this write.
    Write(&'a Change),
    /// It is the present version with the TTL of this renewal. It keeps its name.
    Renewal(&'a Change, RegisterOutcome),
    /// It is the present version, in another round or with other receipts. It keeps its name.
    Present(RegisterOutcome),
    /// It is the present version with a transaction's new intent, or the result of applying an intent.
    Intent(Box<intents::Completion>),
}

impl RegisterVerdict<'_> {
    /// The verdict on a request that has to wait for this intent.
    pub fn locked(lock: Lock) -> Self {
        Self::Keep(UnchangedRegister { outcome: RegisterOutcome::Locked(Box::new(lock)), history: None })
    }

    /// The verdict on an operation that does not write.
    pub const READ: Self = Self::Keep(UnchangedRegister { outcome: RegisterOutcome::Read, history: None });
}

impl UnchangedRegister {
    /// The present version once more, so that a majority accepts it in this leader's round. A register that was never
    /// written gets a version without a value.
    pub fn write_again(self, current: &Object) -> NextVersion<'static> {
        let version = current.register().cloned().unwrap_or_else(|| without_dot(None, Metadata::default()));
        NextVersion { version, origin: Origin::Present(self.outcome), history: self.history }
    }
}

impl NextVersion<'_> {
    /// Puts the version into the register under this dot, with the receipt of its request. Returns the response.
    pub fn write(self, current: &mut Object, dot: Dot) -> RegisterOutcome {
        assert_eq!(dot.actor, ActorId::REGISTER, "invariant: all versions of a register have one actor");
        let Self { mut version, origin, mut history } = self;
        version.dot = dot;

        let outcome = match origin {
            Origin::Write(change) => {
                // `past_writes` ends with the write that has made this version, and that entry's counter is the
                // version's *name*, by which clients know it. It stays the same if the version is later written again
                // under another dot.
                let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
                own.counter = dot.counter;

                if let Some(history) = &mut history {
                    history.record_write(change, dot, own.sum);
                }
                RegisterOutcome::Written { dot, sum: own.sum }
            }
            Origin::Renewal(change, outcome) => {
                // If a script uses one `Idempotency-Key` for all its renewals, the receipt of the first one stays.
                if let Some(history) = &mut history
                    && history.receipts.of(change.metadata.write_id).is_none()
                {
                    history.record_write(change, dot, None);
                }
                outcome
            }
            Origin::Present(outcome) => outcome,
            Origin::Intent(completion) => completion.complete(&mut version, current.generation, history.as_mut()),
        };

        if let Some(history) = &history {
            current.set_receipts(&history.receipts);
        }

        // With the register's own context, the new version replaces everything before it.
        current.update(&current.context.clone(), version);
        debug_assert_eq!(current.siblings.len(), 1, "a register has one version");
        outcome
    }
}

/// Decides what an operation does to the register `current`.
///
/// `attempted_after` is set if a node has sent the request before. It is a dot counter that the key had reached before
/// the first send, so any attempt that was applied has a higher counter.
pub fn evaluate<'a>(
    current: &Object,
    operation: &'a Operation,
    attempted_after: Option<u64>,
    facts: &WriteFacts<'_>,
) -> Result<RegisterVerdict<'a>, Refusal> {
    let change: &Change = match operation {
        // `Settle` is a read for anti-entropy, which also brings the replicas up to date.
        Operation::Read | Operation::Settle => return Ok(RegisterVerdict::READ),
        Operation::Prepare(prepare) => return intents::prepare(current, prepare, facts),
        Operation::Resolve(step) => return intents::resolve(current, step, attempted_after.is_some(), facts),
        Operation::Write(change) | Operation::Add(.., change) | Operation::Check(change) => change,
    };

    let history = RequestHistory::of(current, facts);
    let earlier = match find_earlier_attempt(&history, current, change, attempted_after, facts) {
        // Rare: the lines of a batch on one key must apply in order. Say the first line is retried, and this row has
        // only the receipt of the second. That may be so on this leader's disk alone, while the other replicas have
        // applied the first. An `Err` would go straight to the client. So the refusal is returned as an outcome,
        // which is sent only once a majority has this row.
        Err(Refusal::Overtaken) => {
            return Ok(RegisterVerdict::Keep(UnchangedRegister { outcome: RegisterOutcome::Overtaken, history: None }));
        }
        earlier => earlier?,
    };

    if let Some(earlier) = earlier {
        if is_id_collision(current, operation, &earlier) {
            return Err(Refusal::IdempotencyKeyReused);
        }
        return Ok(replay(current, change, earlier, attempted_after, history, facts));
    }

    let history = history_to_store(history, current, facts);
    if mutant("writes pass intents") {
        return Ok(evaluate_anew(current, operation, change, history, facts));
    }
    // The request is new. An *intent* is a transaction's lock on the key.
    if let Some(intent) = current.intent() {
        return Ok(intents::locked(intent));
    }
    Ok(evaluate_anew(current, operation, change, history, facts))
}

/// The receipts to store with the next version. `None` before cluster version 8, when a row has no receipts and the
/// version itself lists the past writes.
fn history_to_store(history: RequestHistory, current: &Object, facts: &WriteFacts<'_>) -> Option<RequestHistory> {
    if facts.keeps_receipts(current) { Some(history) } else { None }
}

/// Gives a request the outcome of the attempt that left the receipt `earlier`.
fn replay(
    current: &Object,
    change: &Change,
    earlier: Receipt,
    attempted_after: Option<u64>,
    mut history: RequestHistory,
    facts: &WriteFacts<'_>,
) -> RegisterVerdict<'static> {
    // The response names a version. For a write, that is the dot in its receipt. But say version 5 was renewed under
    // the dot 6. The receipt has 6, and clients still know the version as 5, so the response must say 5. If a newer
    // value has replaced that version (`is_not_before` is false), only the receipt's dot is left.
    let dot = match current.register() {
        Some(version) if change.renews() && earlier.is_not_before(version) => version.name(),
        _ => earlier.dot,
    };
    let outcome = if is_of_earlier_request(&earlier, change, attempted_after) {
        RegisterOutcome::Replayed { dot, sum: earlier.sum }
    } else {
        RegisterOutcome::Written { dot, sum: earlier.sum }
    };

    // The client has retried, so another of its attempts may still wait in a frozen node, and must find the receipt.
    // `record_retry` marks the receipt so that it is kept for longer. The present version is written again only to
    // carry that mark to a majority.
    if change.attempt.is_retry
        && let Some(version) = current.register()
    {
        history.record_retry(earlier);
        let history = history_to_store(history, current, facts);
        return RegisterVerdict::Write(NextVersion {
            version: version.clone(),
            origin: Origin::Present(outcome),
            history,
        });
    }

    RegisterVerdict::Keep(UnchangedRegister { outcome, history: history_to_store(history, current, facts) })
}

/// Decides on a request that was not applied before, and whose key is not locked by a transaction.
fn evaluate_anew<'a>(
    current: &Object,
    operation: &Operation,
    change: &'a Change,
    history: Option<RequestHistory>,
    facts: &WriteFacts<'_>,
) -> RegisterVerdict<'a> {
    let keep = |outcome, history| RegisterVerdict::Keep(UnchangedRegister { outcome, history });
    let write = |version, origin, history| RegisterVerdict::Write(NextVersion { version, origin, history });

    if !is_as_expected(current, change, facts.now_us) {
        let etag = current.etag(facts.now_us, Conflict::Siblings);
        return keep(RegisterOutcome::Refused { etag, context: current.context.clone() }, history);
    }

    if matches!(operation, Operation::Check(_)) {
        return keep(RegisterOutcome::Read, history);
    }

    if let Some(present) = current.register()
        && change.renews()
    {
        let mut version = present.clone();
        version.metadata.expires_us = facts.expires_us(change.expiration());
        let outcome = RegisterOutcome::Written { dot: version.name(), sum: None };
        return write(version, Origin::Renewal(change, outcome), history);
    }

    let value = match new_value(operation, change, current, facts.now_us) {
        Ok(value) => value,
        Err(ValueError::NotANumber) => return keep(RegisterOutcome::NotANumber, history),
        Err(ValueError::Invalid(error)) => return keep(RegisterOutcome::Invalid(error), history),
    };
    // The request has asked to be refused if the present value has a TTL.
    if change.attempt.guards_ttl && has_ttl(current, facts.now_us) {
        return keep(RegisterOutcome::Invalid(DocumentError::RemovesTtl), history);
    }

    write(new_version(value, change, current, facts), Origin::Write(change), history)
}

/// Returns the receipt of an earlier attempt, whose outcome this one gets, or `None` if the request is to be evaluated
/// now. Fails if an earlier attempt may have been applied and forgotten.
fn find_earlier_attempt(
    history: &RequestHistory,
    current: &Object,
    change: &Change,
    attempted_after: Option<u64>,
    facts: &WriteFacts<'_>,
) -> Result<Option<Receipt>, Refusal> {
    let id = change.metadata.write_id;

    // `check_attempt` looks up the receipt with the write's id. It fails for a client's retry that might count twice,
    // and for a line of a batch that is out of order.
    if let Some(earlier) = history.check_attempt(change, facts)? {
        // The request normally gets the outcome in its receipt. The exception is a script that sends one
        // `Idempotency-Key` with all its renewals: if none but the first were applied, the value would expire. So a
        // renewal is applied again if no node has resent it, and `renews_again` finds that it is not a retry or a
        // delayed attempt, and that the value is still the same.
        let is_new_renewal = attempted_after.is_none() && retry::renews_again(change, current, &earlier);
        let overlooks_renewals = mutant("recalls no renewal");
        let is_overlooked = overlooks_renewals && change.renews();
        if !is_new_renewal && !is_overlooked {
            return Ok(Some(earlier));
        }
    }

    // A receipt has the same `Idempotency-Key`, but for different content.
    if history.receipts.has_other_content(id) {
        return Err(Refusal::IdempotencyKeyReused);
    }

    // There is no receipt. If a node has resent the request, that does not prove that it is new:
    //
    // 1. A node sends an addition to the leader, which applies it and fails.
    // 2. After many other writes, the row forgets the receipt.
    // 3. The node sends the addition to the next leader, and it would count twice.
    //
    // The row records how far it has forgotten, say up to the counter 40 and the time 10:00. Either can prove that the
    // request is new:
    //
    // - Its receipt would have a counter above `attempted_after`. If that is 45, the receipt would still be here.
    // - Its receipt would be dated no earlier than `asked_us`, when the first node began the request (0 if unknown). If
    //   that is 10:01, the receipt would still be here.
    //
    // The request is refused if neither does.
    if let Some(counter) = attempted_after {
        let asked_us = change.attempt.asked_us;
        let may_lack_by_time = asked_us == 0 || history.receipts.may_lack_since(id, asked_us);
        if may_lack_by_time && history.receipts.may_lack_after(id, counter) {
            return Err(Refusal::OutcomeForgotten);
        }
    }

    // The same danger for a client's retry: its first attempt may be so old that the receipt is gone.
    if history.may_have_forgotten_retry(change, facts) {
        return Err(Refusal::OutcomeForgotten);
    }
    Ok(None)
}

/// Whether the receipt is from an earlier request of the client, so that the response is marked as a replay.
///
/// Otherwise it may be from the present request, which a node has sent more than once. The client has then not retried.
fn is_of_earlier_request(earlier: &Receipt, change: &Change, attempted_after: Option<u64>) -> bool {
    // No node has sent this request before, so the request cannot have left the receipt itself.
    let is_first_attempt = attempted_after.is_none();
    // `asked_us` is when the first node began this request. The request's own receipts are never dated before that.
    let is_older = earlier.at_us < change.attempt.asked_us;
    // Two requests can share an id only through an `Idempotency-Key`.
    Metadata::is_chosen_by_client(earlier.id) && (is_first_attempt || is_older)
}

/// Whether this write is a different request that merely has the id of the receipt `earlier`. An id holds only a short
/// hash of the content, so the content is compared if the register still has the receipt's version.
fn is_id_collision(current: &Object, operation: &Operation, earlier: &Receipt) -> bool {
    // An addition stores its sum, which does not tell what was sent.
    let Operation::Write(change) = operation else { return false };
    let written = current.register().filter(|version| version.name() == earlier.dot);
    written.is_some_and(|version| retry::differs_in_content(change, version))
}

/// Whether the write's condition holds, and its client has seen the present version if it has sent a context.
fn is_as_expected(current: &Object, change: &Change, now_us: u64) -> bool {
    if let Some(condition) = &change.condition
        && !condition.holds(current, now_us, Conflict::Siblings)
    {
        return false;
    }
    change.context.as_ref().is_none_or(|seen| current.is_register_as_seen(seen))
}

fn has_ttl(current: &Object, now_us: u64) -> bool {
    current.live(now_us).any(|version| version.metadata.expires_us != 0)
}

/// A version with a placeholder for its dot, which [`NextVersion::write`] fills in.
fn without_dot(value: Option<Bytes>, metadata: Metadata) -> Sibling {
    Sibling { dot: Round(0).dot(0), value, metadata }
}
