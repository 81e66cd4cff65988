//! What the requests of a transaction do to one register. The rules that they cite are in `coordinator/src/transaction.rs`.

use std::sync::Arc;

use rondo_simulation::{mutant, reached};

use super::{Facts, Judgement, Kept, Memory, NextVersion, Origin, Refusal, Verdict, judge_anew, without_dot};
use crate::intent::{Action, Effect, Intent, IntentAnswer, IntentId, Lock, Prepare, Role, Serial, Step};
use crate::{ActorId, Attempt, Change, Dot, Generation, Metadata, Object, Receipt, Round, Sibling};

/// What is left to do once the next version has its dot.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is boxed as a whole")]
pub(super) enum Completion {
    /// The version gets this intent, and keeps its name.
    Lay(Intent),
    /// The version is that of an intent. It is named only now: with the intent's counter as its name, the context of a client that
    /// has read the old value meanwhile would match it.
    Write(Receipt),
    /// The version keeps its name, and the transaction only leaves its receipt.
    Note(Receipt),
}

impl Completion {
    pub(super) fn complete(
        self,
        version: &mut Sibling,
        generation: Generation,
        memory: Option<&mut Memory>,
    ) -> Judgement {
        let dot = version.dot;
        let receipt = match self {
            Self::Lay(mut intent) => {
                let serial = Serial { generation, counter: dot.counter };
                intent.lock.serial = serial;
                if let Effect::Write(next) | Effect::Renewal(next) = &mut intent.effect {
                    next.dot = dot;
                }
                assert!(version.metadata.intent.is_none(), "invariant: a key has one intent at a time (N1)");
                version.metadata.intent = Some(Arc::new(intent));
                return Judgement::Intent(IntentAnswer::Laid(serial));
            }
            Self::Write(receipt) => {
                let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
                own.counter = dot.counter;
                Receipt { dot, sum: own.sum, ..receipt }
            }
            Self::Note(receipt) => Receipt { dot, ..receipt },
        };
        memory.expect("invariant: an intent that is applied leaves a receipt (N8)").receipts.add(receipt);
        Judgement::Written { dot: version.name(), sum: receipt.sum }
    }
}

fn keep(judgement: Judgement) -> Verdict<'static> {
    Verdict::Keep(Kept { judgement, memory: None })
}

fn answer(answer: IntentAnswer) -> Verdict<'static> {
    keep(Judgement::Intent(answer))
}

/// The verdict on a request that has met this intent.
pub(super) fn locked(intent: &Intent) -> Verdict<'static> {
    keep(Judgement::Locked(Box::new(intent.lock.clone())))
}

/// Judges a line like a single request, but stores the result as an intent.
pub(super) fn prepare<'a>(current: &Object, prepare: &'a Prepare, facts: &Facts<'_>) -> Result<Verdict<'a>, Refusal> {
    let change = prepare.line.change().expect("invariant: a line is a write, an addition or a check");
    // Before the receipts: a repetition must not be answered while its home still has members to apply (N5).
    match current.intent() {
        Some(own) if own.attempt == prepare.attempt && !own.is_committed() => {
            return Ok(answer(IntentAnswer::Laid(own.lock.serial)));
        }
        Some(other) => return Ok(locked(other)),
        None => {}
    }
    let mut memory = Memory::of(current, facts);
    let version = current.register().cloned().unwrap_or_else(|| without_dot(None, Metadata::default()));
    if let Some(earlier) =
        recall(&memory, prepare, change, facts)?.filter(|_| !mutant("prepares in spite of a receipt"))
    {
        if !change.attempt.is_repeated {
            return Ok(answer(IntentAnswer::Repeated));
        }
        memory.note_repetition(earlier);
        let origin = Origin::Present(Judgement::Intent(IntentAnswer::Repeated));
        return Ok(Verdict::Write(NextVersion { version, origin, memory: Some(memory) }));
    }
    let effect = match judge_anew(current, &prepare.line, change, None, facts) {
        Verdict::Write(NextVersion { version, origin: Origin::Write(_), .. }) => Effect::Write(version),
        Verdict::Write(NextVersion { version, .. }) => Effect::Renewal(version),
        Verdict::Keep(Kept { judgement: Judgement::Read, .. }) => Effect::Nothing,
        refused @ Verdict::Keep(_) => return Ok(refused),
    };
    if prepare.is_trial {
        return Ok(answer(IntentAnswer::Holds));
    }
    if effect == Effect::Nothing && prepare.home.is_some() && mutant("checks lay no intent") {
        return Ok(answer(IntentAnswer::Laid(Serial { generation: current.generation, counter: 0 })));
    }
    let lock = Lock { serial: Serial::default(), role: prepare.home.clone().map_or(Role::Undecided, Role::Member) };
    let intent = Intent { lock, attempt: prepare.attempt, receipt: receipt_of(change), effect };
    Ok(Verdict::Write(NextVersion { version, origin: Origin::Intent(Box::new(Completion::Lay(intent))), memory: None }))
}

/// The receipt that shows that the transaction has committed before. Only the home must be sure that there was none (N8).
fn recall(memory: &Memory, prepare: &Prepare, change: &Change, facts: &Facts<'_>) -> Result<Option<Receipt>, Refusal> {
    let (id, is_home) = (change.metadata.write_id, prepare.home.is_none() && !prepare.is_trial);
    let earlier = if is_home { memory.recall(change, facts)? } else { memory.receipts.of(id) };
    match earlier {
        Some(earlier) if earlier.fingerprint != change.attempt.fingerprint => Err(Refusal::IdempotencyKeyReused),
        None if memory.receipts.has_other_content(id) => Err(Refusal::IdempotencyKeyReused),
        None if is_home && memory.may_lack_repetition(change, facts) => Err(Refusal::OutcomeForgotten),
        earlier => Ok(earlier),
    }
}

fn receipt_of(change: &Change) -> Receipt {
    let Attempt { is_repeated, is_resent, series, fingerprint, asked_us, .. } = change.attempt;
    let first = Receipt::new(change.metadata.write_id, Round(0).dot(0), asked_us);
    Receipt { is_repeated, is_resent, series, fingerprint, ..first }
}

/// Carries out a step. `was_attempted`: another leader may have carried out the same one.
pub(super) fn take(
    current: &Object,
    step: &Step,
    was_attempted: bool,
    facts: &Facts<'_>,
) -> Result<Verdict<'static>, Refusal> {
    let is_meant = |intent: &&Intent| intent.lock.serial == step.serial || mutant("finishes any intent");
    let Some((present, intent)) = current.register().zip(current.intent().filter(is_meant)) else {
        return match step.action {
            Action::Commit(_) => commit_without_home(current, step, was_attempted, facts),
            Action::Apply | Action::Recall => Ok(result(current, step.request)),
            Action::Abort | Action::Remove => Ok(answer(IntentAnswer::Gone)),
        };
    };
    Ok(match (&step.action, &intent.lock.role) {
        (Action::Commit(members), Role::Undecided) => apply(current, present, intent, Some(members.as_slice()), facts),
        (Action::Commit(_), Role::Committed(_)) => {
            let sum = present.metadata.past_writes.last().and_then(|own| own.sum);
            keep(Judgement::Written { dot: present.name(), sum })
        }
        (Action::Abort, Role::Undecided) => remove(present),
        (Action::Abort, Role::Committed(_)) if mutant("aborts after a commit") => remove(present),
        // No repetition looks for the receipt of such a check, and it would push out those of the key's writers.
        (Action::Apply, Role::Member(_)) if !intent.writes() => remove(present),
        (Action::Apply, Role::Member(_)) => apply(current, present, intent, None, facts),
        (Action::Remove, Role::Member(_) | Role::Committed(_)) => remove(present),
        (Action::Recall, _) => result(current, step.request),
        (Action::Commit(_) | Action::Abort | Action::Apply | Action::Remove, _) => answer(IntentAnswer::Gone),
    })
}

/// Gives the register the version of its intent. With `members`, the intent stays as the committed home.
fn apply(
    current: &Object,
    present: &Sibling,
    intent: &Intent,
    members: Option<&[IntentId]>,
    facts: &Facts<'_>,
) -> Verdict<'static> {
    let receipt = Receipt { at_us: facts.now_us.max(intent.receipt.at_us), ..intent.receipt };
    let (mut version, completion) = match &intent.effect {
        Effect::Nothing => (present.clone(), Completion::Note(receipt)),
        Effect::Renewal(version) => (version.clone(), Completion::Note(receipt)),
        Effect::Write(version) => {
            let metadata = Metadata { modified_us: facts.now_us, ..version.metadata.clone() };
            (without_dot(version.value.clone(), metadata), Completion::Write(receipt))
        }
    };
    version.metadata.intent = members.map(|members| {
        let lock = Lock { serial: intent.lock.serial, role: Role::Committed(members.to_vec()) };
        Arc::new(Intent { lock, attempt: intent.attempt, receipt: intent.receipt, effect: Effect::Nothing })
    });
    let (origin, memory) = (Origin::Intent(Box::new(completion)), Some(Memory::of(current, facts)));
    Verdict::Write(NextVersion { version, origin, memory })
}

fn remove(present: &Sibling) -> Verdict<'static> {
    let mut version = present.clone();
    version.metadata.intent = None;
    let origin = Origin::Present(Judgement::Intent(IntentAnswer::Removed));
    Verdict::Write(NextVersion { version, origin, memory: None })
}

/// What the transaction with this write id has written here, as far as the key remembers.
fn result(current: &Object, request: u64) -> Verdict<'static> {
    let Some(earlier) = current.receipts().of(request) else { return answer(IntentAnswer::Gone) };
    // A renewal has kept the name of its version.
    let dot: Dot = current.register().filter(|version| earlier.follows(version)).map_or(earlier.dot, Sibling::name);
    keep(Judgement::Written { dot, sum: earlier.sum })
}

/// The verdict on a commit whose home is gone. Either the home was aborted, or the same commit has arrived before and another
/// node has completed the transaction. The coordinator begins again after `Gone`, so that must be certain.
fn commit_without_home(
    current: &Object,
    step: &Step,
    was_attempted: bool,
    facts: &Facts<'_>,
) -> Result<Verdict<'static>, Refusal> {
    if mutant("commits without its home") {
        return Ok(keep(Judgement::Written { dot: Round(0).dot(1), sum: None }));
    }
    let receipts = current.receipts();
    if receipts.of(step.request).is_some() {
        // The receipt may be that of another attempt, which has yet to apply its members (N5).
        let unfinished = current.intent().filter(|home| home.is_committed() && home.receipt.id == step.request);
        return Ok(unfinished.map_or_else(|| answer(IntentAnswer::Repeated), locked));
    }
    // The receipt would have a higher counter than the home. It can have gone by itself, with its row, or with its generation.
    let may_have_gone = receipts.may_lack_after(step.request, step.serial.counter)
        || facts.stable.seen.highest(ActorId::REGISTER) > step.serial.counter
        || current.generation != step.serial.generation;
    if was_attempted && may_have_gone && !mutant("trusts a missing receipt") {
        reached("commits with a forgotten outcome");
        return Err(Refusal::OutcomeForgotten);
    }
    Ok(answer(IntentAnswer::Gone))
}
