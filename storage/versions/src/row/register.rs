//! A client's request in a linearizable bucket. The leader judges it on the latest version of the [register](crate::register).
//!
//! The store makes sure that it leads and has that version, and it gives the next version its dot.

mod intents;

use bytes::Bytes;
use rondo_simulation::mutant;
use rondo_storage_engine::Durability;

use super::{Facts, Memory, Refusal, retry};
use crate::document::DocumentError;
use crate::intent::{IntentAnswer, Lock, Prepare, Step};
use crate::register::{Bounds, number_text};
use crate::{
    ActorId, CausalContext, Change, Condition, Conflict, Dot, ETag, Metadata, Object, PastWrite, Receipt, Round,
    Sibling,
};

/// What a client wants from a register.
#[derive(Clone, Debug)]
pub enum Operation {
    /// The present value.
    Read,
    /// The present value, and let all replicas that can be reached have it. For anti-entropy.
    Settle,
    /// A write or a delete. Its context, if it has one, must cover the present version.
    Write(Box<Change>),
    /// Add to the number that the register holds, if the sum is within the bounds. The change has the metadata; its value is
    /// not used. If it has an edit, that makes the addition.
    Add(i64, Bounds, Box<Change>),
    /// A line of a transaction that only has the condition and the context of this change.
    Check(Box<Change>),
    /// Judge a line of a transaction, and lay its intent. Only from cluster version 9 on.
    Prepare(Box<Prepare>),
    /// Decide, apply or remove an intent. Only from cluster version 9 on.
    Resolve(Box<Step>),
}

impl Operation {
    /// A [`Check`](Self::Check) of this condition. Without one it always holds.
    pub fn check(condition: Option<Condition>) -> Self {
        Self::Check(Box::new(Change {
            context: None,
            blind: Default::default(),
            conflict: Conflict::Siblings,
            condition,
            value: None,
            metadata: Metadata::default(),
            ttl: None,
            siblings_max: 1,
            edit: None,
            beside: None,
            durability: Durability::Fsync,
            attempt: Default::default(),
            findings: Default::default(),
        }))
    }

    /// Whether the operation can change the register.
    #[inline]
    pub fn writes(&self) -> bool {
        !matches!(self, Self::Read | Self::Settle)
    }

    /// Whether its client has said that an earlier attempt may have been carried out, or it has a series or a fingerprint.
    /// Each needs cluster version 8 or later, and so does a part of a transaction.
    #[inline]
    pub fn is_marked(&self) -> bool {
        matches!(self, Self::Prepare(_) | Self::Resolve(_))
            || self.change().is_some_and(|Change { attempt, .. }| {
                attempt.is_repeated || attempt.series.is_some() || attempt.fingerprint.is_some()
            })
    }

    /// The change that a client has sent.
    #[inline]
    pub fn change(&self) -> Option<&Change> {
        match self {
            Self::Read | Self::Settle | Self::Resolve(_) => None,
            Self::Write(change) | Self::Add(.., change) | Self::Check(change) => Some(change),
            Self::Prepare(prepare) => prepare.line.change(),
        }
    }

    /// See [`change`](Self::change).
    #[inline]
    pub fn change_mut(&mut self) -> Option<&mut Change> {
        match self {
            Self::Read | Self::Settle | Self::Resolve(_) => None,
            Self::Write(change) | Self::Add(.., change) | Self::Check(change) => Some(change),
            Self::Prepare(prepare) => prepare.line.change_mut(),
        }
    }
}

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
    /// Like `Written`, if it is certain that the client has sent the attempt that was carried out in an earlier request.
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
    /// What has become of an intent.
    Intent(IntentAnswer),
}

/// What a request does to the register.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "one value lives on the stack of a request for a short time")]
pub enum Verdict<'a> {
    /// The present version stays.
    Keep(Kept),
    /// The register gets another version.
    Write(NextVersion<'a>),
}

/// The decision on a request that leaves the register as it is.
#[derive(Debug)]
pub struct Kept {
    /// The answer.
    pub outcome: RegisterOutcome,
    memory: Option<Memory>,
}

/// The next version of a register. It only lacks its dot.
#[derive(Debug)]
pub struct NextVersion<'a> {
    version: Sibling,
    origin: Origin<'a>,
    /// `None` if the row keeps its receipts as they are, or may have none.
    memory: Option<Memory>,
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
    /// It gets an intent, or comes from one.
    Intent(Box<intents::Completion>),
}

impl Verdict<'_> {
    /// The verdict on a request that has to wait for this intent.
    pub fn locked(lock: Lock) -> Self {
        Self::Keep(Kept { outcome: RegisterOutcome::Locked(Box::new(lock)), memory: None })
    }

    /// The verdict on an operation that does not write. It needs no facts.
    pub const READ: Self = Self::Keep(Kept { outcome: RegisterOutcome::Read, memory: None });
}

impl Kept {
    /// The present version once more, so that a majority accepts it in this round. A register that was never written gets a
    /// version without a value.
    pub fn write_again(self, current: &Object) -> NextVersion<'static> {
        let version = current.register().cloned().unwrap_or_else(|| without_dot(None, Metadata::default()));
        NextVersion { version, origin: Origin::Present(self.outcome), memory: self.memory }
    }
}

impl NextVersion<'_> {
    /// Puts the version into the register under this dot, with the receipt of its request. Returns the answer.
    pub fn write(self, current: &mut Object, dot: Dot) -> RegisterOutcome {
        assert_eq!(dot.actor, ActorId::REGISTER, "invariant: all versions of a register have one actor");
        let Self { mut version, origin, mut memory } = self;
        version.dot = dot;
        let outcome = match origin {
            Origin::Write(change) => {
                let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
                own.counter = dot.counter;
                memory.iter_mut().for_each(|memory| memory.note(change, dot, own.sum));
                RegisterOutcome::Written { dot, sum: own.sum }
            }
            Origin::Renewal(change, outcome) => {
                // A script that uses one key for all its renewals keeps the receipt of the first one.
                let is_first = |memory: &&mut Memory| memory.receipts.of(change.metadata.write_id).is_none();
                memory.iter_mut().filter(is_first).for_each(|memory| memory.note(change, dot, None));
                outcome
            }
            Origin::Present(outcome) => outcome,
            Origin::Intent(completion) => completion.complete(&mut version, current.generation, memory.as_mut()),
        };
        memory.iter().for_each(|memory| current.set_receipts(&memory.receipts));
        current.update(&current.context.clone(), version);
        debug_assert_eq!(current.siblings.len(), 1, "a register has one version");
        outcome
    }
}

/// Decides what an operation does to the register `current`.
///
/// `attempted_after` is set if a node has sent the request before: a counter that the key had reached by then.
pub fn evaluate<'a>(
    current: &Object,
    operation: &'a Operation,
    attempted_after: Option<u64>,
    facts: &Facts<'_>,
) -> Result<Verdict<'a>, Refusal> {
    let change: &Change = match operation {
        Operation::Read | Operation::Settle => return Ok(Verdict::READ),
        Operation::Prepare(prepare) => return intents::prepare(current, prepare, facts),
        Operation::Resolve(step) => return intents::take(current, step, attempted_after.is_some(), facts),
        Operation::Write(change) | Operation::Add(.., change) | Operation::Check(change) => change,
    };
    let mut memory = Memory::of(current, facts);
    let earlier = match recall(&memory, current, change, attempted_after, facts) {
        // A majority must confirm that. The later line may be on this leader's disk alone, and this one on the others.
        Err(Refusal::Overtaken) => {
            return Ok(Verdict::Keep(Kept { outcome: RegisterOutcome::Overtaken, memory: None }));
        }
        earlier => earlier?,
    };
    if earlier.is_some_and(|earlier| has_only_id_of(current, operation, &earlier)) {
        return Err(Refusal::IdempotencyKeyReused);
    }
    let repeated = earlier.filter(|_| change.attempt.is_repeated).zip(current.register());
    if let Some((earlier, _)) = repeated {
        memory.note_retry(earlier);
    }
    // Before cluster version 8, the version itself remembers the past writes.
    let memory = facts.keeps_receipts(current).then_some(memory);
    if let Some(earlier) = earlier {
        let renewed = current.register().filter(|version| change.renews() && earlier.follows(version));
        let (dot, sum) = (renewed.map_or(earlier.dot, Sibling::name), earlier.sum);
        let outcome = match is_of_earlier_request(&earlier, change, attempted_after) {
            true => RegisterOutcome::Replayed { dot, sum },
            false => RegisterOutcome::Written { dot, sum },
        };
        return Ok(match repeated {
            // A majority must learn that the request was repeated, so that the receipt outlasts a further attempt.
            Some((_, version)) => {
                Verdict::Write(NextVersion { version: version.clone(), origin: Origin::Present(outcome), memory })
            }
            None => Verdict::Keep(Kept { outcome, memory }),
        });
    }
    Ok(match current.intent() {
        Some(intent) if !mutant("writes pass intents") => intents::locked(intent),
        _ => evaluate_anew(current, operation, change, memory, facts),
    })
}

/// Decides on a write that was not carried out before, and that no intent keeps out.
fn evaluate_anew<'a>(
    current: &Object,
    operation: &Operation,
    change: &'a Change,
    memory: Option<Memory>,
    facts: &Facts<'_>,
) -> Verdict<'a> {
    let keep = |outcome, memory| Verdict::Keep(Kept { outcome, memory });
    let write = |version, origin, memory| Verdict::Write(NextVersion { version, origin, memory });
    if !is_as_expected(current, change, facts.now_us) {
        let (etag, context) = (current.etag(facts.now_us, Conflict::Siblings), current.context.clone());
        return keep(RegisterOutcome::Refused { etag, context }, memory);
    }
    if matches!(operation, Operation::Check(_)) {
        return keep(RegisterOutcome::Read, memory);
    }
    if let Some(mut version) = current.register().filter(|_| change.renews()).cloned() {
        version.metadata.expires_us = facts.expires_us(change.expiration());
        let outcome = RegisterOutcome::Written { dot: version.name(), sum: None };
        return write(version, Origin::Renewal(change, outcome), memory);
    }
    match new_value(operation, change, current, facts.now_us) {
        Ok(_) if change.attempt.guards_ttl && has_ttl(current, facts.now_us) => {
            keep(RegisterOutcome::Invalid(DocumentError::RemovesTtl), memory)
        }
        Ok(value) => write(new_version(value, change, current, facts), Origin::Write(change), memory),
        Err(NoValue::NotANumber) => keep(RegisterOutcome::NotANumber, memory),
        Err(NoValue::Invalid(error)) => keep(RegisterOutcome::Invalid(error), memory),
    }
}

/// The receipt of an earlier attempt whose outcome this one gets. `None` if the request is to be judged now.
fn recall(
    memory: &Memory,
    current: &Object,
    change: &Change,
    attempted_after: Option<u64>,
    facts: &Facts<'_>,
) -> Result<Option<Receipt>, Refusal> {
    let id = change.metadata.write_id;
    if let Some(earlier) = memory.recall(change, facts)? {
        // What a node sends again is the same request, whatever its client does with its keys.
        let is_new_renewal = attempted_after.is_none() && retry::renews_again(change, current, &earlier);
        let is_overlooked = change.renews() && mutant("recalls no renewal");
        if !is_new_renewal && !is_overlooked {
            return Ok(Some(earlier));
        }
    }
    if memory.receipts.has_other_content(id) {
        return Err(Refusal::IdempotencyKeyReused);
    }
    // A leader carries out an addition and fails. Many writes later, the node that had sent it asks the next leader. If the
    // receipt is forgotten by then, the addition would count twice. That node may know no counter of the key. But no attempt
    // leaves a receipt below the request's time, so it is enough that only earlier ones are forgotten, whatever the clocks show.
    let may_lack_by_time = memory.receipts.may_lack_since(id, change.attempt.asked_us) || change.attempt.asked_us == 0;
    if may_lack_by_time && attempted_after.is_some_and(|after| memory.receipts.may_lack_after(id, after)) {
        return Err(Refusal::OutcomeForgotten);
    }
    if memory.may_lack_retry(change, facts) { Err(Refusal::OutcomeForgotten) } else { Ok(None) }
}

/// Whether an earlier request of the client has left this receipt, and not the present one at another leader or in another round.
fn is_of_earlier_request(earlier: &Receipt, change: &Change, attempted_after: Option<u64>) -> bool {
    let is_first_attempt = attempted_after.is_none();
    // No attempt leaves a receipt below the time of its request.
    let is_older = earlier.at_us < change.attempt.asked_us;
    Metadata::is_chosen_by_client(earlier.id) && (is_first_attempt || is_older)
}

/// Whether the register still has the version of this receipt, and that shows another request under the same id.
fn has_only_id_of(current: &Object, operation: &Operation, earlier: &Receipt) -> bool {
    // An addition stores its sum, which does not tell what was sent.
    let Operation::Write(change) = operation else { return false };
    let written = current.register().filter(|version| version.name() == earlier.dot);
    written.is_some_and(|version| retry::has_only_id_of(change, version))
}

/// Whether the write's condition holds, and its client has seen the present version if it has sent a context.
fn is_as_expected(current: &Object, change: &Change, now_us: u64) -> bool {
    change.condition.as_ref().is_none_or(|condition| condition.holds(current, now_us, Conflict::Siblings))
        && change.context.as_ref().is_none_or(|seen| current.is_register_as_seen(seen))
}

fn has_ttl(current: &Object, now_us: u64) -> bool {
    current.live(now_us).any(|version| version.metadata.expires_us != 0)
}

struct NewValue {
    /// `None` for a delete.
    value: Option<Bytes>,
    /// The number after an addition.
    sum: Option<i64>,
}

enum NoValue {
    NotANumber,
    Invalid(DocumentError),
}

/// Computes the value of a write whose conditions hold.
fn new_value(operation: &Operation, change: &Change, current: &Object, now_us: u64) -> Result<NewValue, NoValue> {
    let (value, sum) = match (&change.edit, operation) {
        (Some(edit), _) => {
            let json = current.live(now_us).next().and_then(|version| version.value.as_deref());
            let (json, sum) = edit.applied_to(json).map_err(NoValue::Invalid)?;
            (Some(json), sum)
        }
        (None, Operation::Add(summand, ..)) => {
            let sum = current.number(now_us).and_then(|it| it.checked_add(*summand)).ok_or(NoValue::NotANumber)?;
            (Some(number_text(sum)), Some(sum))
        }
        (None, _) => (change.value.clone(), None),
    };
    match (operation, sum) {
        (Operation::Add(_, bounds, _), Some(sum)) if !bounds.allow(sum) && !mutant("ignores bounds") => {
            Err(NoValue::Invalid(DocumentError::OutOfBounds(sum)))
        }
        _ => Ok(NewValue { value, sum }),
    }
}

fn new_version(NewValue { value, sum }: NewValue, change: &Change, current: &Object, facts: &Facts<'_>) -> Sibling {
    let now_us = facts.now_us;
    let earlier = match current.register() {
        Some(version) if !facts.keeps_receipts(current) => &version.metadata.past_writes[..],
        _ => &[],
    };
    let write = PastWrite { id: change.metadata.write_id, counter: 0, sum, at_ms: now_us / 1_000 };
    let past_writes = PastWrite::remember(earlier, write);
    let expires_us = facts.expires_us(change.ttl.filter(|_| value.is_some()));
    let mut metadata =
        Metadata { modified_us: now_us, expires_us, write_id: 0, past_writes, intent: None, ..change.metadata.clone() };
    // An edit changes a part of the value, so the rest of the version stays.
    if let (Some(edit), Some(before)) = (&change.edit, current.live(now_us).next()) {
        metadata.user.clone_from(&before.metadata.user);
        metadata.expires_us = if edit.keeps_ttl { before.metadata.expires_us } else { expires_us };
    }
    // A sum is text. But a number that was JSON stays so, or listings and watches would suddenly show it as a string.
    let is_json = |before: &&Sibling| std::str::from_utf8(&before.metadata.content_type).is_ok_and(rondo_text::is_json);
    if let Some(before) = sum.and_then(|_| current.live(now_us).find(is_json)) {
        metadata.content_type = before.metadata.content_type.clone();
    }
    without_dot(value, metadata)
}

fn without_dot(value: Option<Bytes>, metadata: Metadata) -> Sibling {
    Sibling { dot: Round(0).dot(0), value, metadata }
}
