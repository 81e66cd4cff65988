//! What the requests of a transaction do to one register. The rules that they cite are in `coordinator/src/transaction.rs`.

use std::sync::Arc;

use rondo_simulation::{mutant, reached};

use super::{
    Facts, Kept, Memory, NextVersion, Origin, Refusal, RegisterOutcome, Verdict, evaluate_anew, is_as_expected,
    without_dot,
};
use crate::intent::{Action, Effect, Intent, IntentAnswer, IntentId, Lock, Prepare, Purpose, Role, Serial, Step};
use crate::{ActorId, Attempt, Change, Dot, Generation, Metadata, Object, Receipt, Round, Sibling};

/// What is left to do once the next version has its dot.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is boxed as a whole")]
pub(super) enum Completion {
    /// The version gets this intent, and keeps its name. The function makes the answer.
    Lay(Intent, fn(Serial) -> IntentAnswer),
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
    ) -> RegisterOutcome {
        let dot = version.dot;
        let receipt = match self {
            Self::Lay(mut intent, laid) => {
                let serial = Serial { generation, counter: dot.counter };
                intent.lock.serial = serial;
                if let Effect::Write(next) | Effect::Renewal(next) = &mut intent.effect {
                    next.dot = dot;
                }
                assert!(version.metadata.intent.is_none(), "invariant: a key has one intent at a time (N1)");
                version.metadata.intent = Some(Arc::new(intent));
                return RegisterOutcome::Intent(laid(serial));
            }
            Self::Write(receipt) => {
                let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
                own.counter = dot.counter;
                Receipt { dot, sum: own.sum, ..receipt }
            }
            Self::Note(receipt) => Receipt { dot, ..receipt },
        };
        let receipts = &mut memory.expect("invariant: an intent that is applied leaves a receipt (N8)").receipts;
        if receipt.is_retried {
            receipts.make_room();
        }
        receipts.add(receipt);
        RegisterOutcome::Written { dot: version.name(), sum: receipt.sum }
    }
}

fn keep(outcome: RegisterOutcome) -> Verdict<'static> {
    Verdict::Keep(Kept { outcome, memory: None })
}

fn answer(answer: IntentAnswer) -> Verdict<'static> {
    keep(RegisterOutcome::Intent(answer))
}

/// The verdict on a request that has met this intent.
pub(super) fn locked(intent: &Intent) -> Verdict<'static> {
    Verdict::locked(intent.lock.clone())
}

impl Object {
    /// Whether the register passes a check of a transaction at this time, in µs since 1970.
    pub fn passes(&self, check: &Change, now_us: u64) -> bool {
        is_as_expected(self, check, now_us)
    }
}

/// What a key knows of earlier attempts of a transaction (N8).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Past {
    Committed(Receipt),
    New,
    /// It has no receipt, but may have forgotten one.
    Unknown,
}

/// Judges a line like a single request, but stores the result as an intent.
pub(super) fn prepare<'a>(current: &Object, prepare: &'a Prepare, facts: &Facts<'_>) -> Result<Verdict<'a>, Refusal> {
    let change = prepare.line.change().expect("invariant: a line is a write, an addition or a check");
    let is_recall = prepare.purpose == Purpose::Recall;
    // Before the receipts: an intent of the same request may be committed, and has no receipt until it is applied.
    let own = match current.intent() {
        None => None,
        Some(other) if is_recall && other.receipt.id != change.metadata.write_id => None,
        Some(own) if !is_recall && own.attempt == prepare.attempt && !own.is_committed() => Some(own.lock.serial),
        Some(other) => return Ok(locked(other)),
    };
    let memory = Memory::of(current, facts);
    let past = recall(&memory, prepare, change, facts);
    if let Some(serial) = own {
        let is_in_doubt = matches!(prepare.purpose, Purpose::Lay { .. }) && !matches!(past, Ok(Past::New));
        return Ok(answer(if is_in_doubt { IntentAnswer::LaidInDoubt(serial) } else { IntentAnswer::Laid(serial) }));
    }
    match past? {
        Past::Committed(earlier) => Ok(repeat(current, change, earlier, memory)),
        Past::New if is_recall => Ok(answer(IntentAnswer::New)),
        Past::Unknown if is_recall => Err(Refusal::OutcomeForgotten),
        past @ (Past::New | Past::Unknown) => Ok(evaluate_line(current, prepare, change, past, facts)),
    }
}

fn recall(memory: &Memory, prepare: &Prepare, change: &Change, facts: &Facts<'_>) -> Result<Past, Refusal> {
    let id = change.metadata.write_id;
    let (earlier, would_remember) = match prepare.purpose {
        Purpose::Lay { .. } | Purpose::Recall => (memory.find(change, facts)?, memory.would_remember(change, facts)),
        Purpose::LayOrRefuse if prepare.primary.is_none() => match memory.recall(change, facts)? {
            None if memory.may_lack_retry(change, facts) => return Err(Refusal::OutcomeForgotten),
            earlier => (earlier, true),
        },
        // The coordinator relies on other keys.
        Purpose::LayOrRefuse | Purpose::Trial => (memory.receipts.of(id), true),
    };
    match earlier {
        Some(earlier) if earlier.fingerprint != change.attempt.fingerprint => Err(Refusal::IdempotencyKeyReused),
        Some(earlier) if !mutant("prepares in spite of a receipt") => Ok(Past::Committed(earlier)),
        None if memory.receipts.has_other_content(id) => Err(Refusal::IdempotencyKeyReused),
        _ if would_remember || mutant("trusts a key that has forgotten") => Ok(Past::New),
        _ => Ok(Past::Unknown),
    }
}

/// The verdict on a transaction that has committed before. The receipt of a marked retry must outlast a further attempt.
fn repeat(current: &Object, change: &Change, earlier: Receipt, mut memory: Memory) -> Verdict<'static> {
    if !change.attempt.is_repeated {
        return answer(IntentAnswer::Repeated);
    }
    memory.note_retry(earlier);
    let origin = Origin::Present(RegisterOutcome::Intent(IntentAnswer::Repeated));
    Verdict::Write(NextVersion { version: present_version(current), origin, memory: Some(memory) })
}

fn evaluate_line<'a>(
    current: &Object,
    prepare: &Prepare,
    change: &'a Change,
    past: Past,
    facts: &Facts<'_>,
) -> Verdict<'a> {
    assert!(current.intent().is_none(), "invariant: a line is judged only on a key without an intent (N1)");
    let effect = match evaluate_anew(current, &prepare.line, change, None, facts) {
        Verdict::Write(NextVersion { version, origin: Origin::Write(_), .. }) => Effect::Write(version),
        Verdict::Write(NextVersion { version, .. }) => Effect::Renewal(version),
        Verdict::Keep(Kept { outcome: RegisterOutcome::Read, .. }) => Effect::Nothing,
        refused @ Verdict::Keep(_) => return refused,
    };
    if prepare.purpose == Purpose::Trial {
        return answer(IntentAnswer::Holds);
    }
    if effect == Effect::Nothing && prepare.primary.is_some() && mutant("checks lay no intent") {
        return answer(IntentAnswer::Laid(Serial { generation: current.generation, counter: 0 }));
    }
    let role = prepare.primary.clone().map_or(Role::Undecided, Role::Secondary);
    let intent = Intent {
        lock: Lock { serial: Serial::default(), role },
        attempt: prepare.attempt,
        // Dated by a slow clock, it would be overdue at once for the other nodes, and they would abort a healthy transaction.
        receipt: receipt_of(change, facts.node.fastest_us(facts.now_us)),
        blocks_reads: prepare.purpose == Purpose::Lay { blocks_reads: true } && effect != Effect::Nothing,
        effect,
    };
    let laid = if past == Past::New { IntentAnswer::Laid } else { IntentAnswer::LaidInDoubt };
    let origin = Origin::Intent(Box::new(Completion::Lay(intent, laid)));
    Verdict::Write(NextVersion { version: present_version(current), origin, memory: None })
}

fn present_version(current: &Object) -> Sibling {
    current.register().cloned().unwrap_or_else(|| without_dot(None, Metadata::default()))
}

fn receipt_of(change: &Change, now_us: u64) -> Receipt {
    let Attempt { is_repeated, is_resent, series, fingerprint, asked_us, .. } = change.attempt;
    let first = Receipt::new(change.metadata.write_id, Round(0).dot(0), asked_us.max(now_us));
    Receipt { is_retried: is_repeated, is_resent, series, fingerprint, ..first }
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
            Action::Commit(_) => commit_without_primary(current, step, was_attempted, facts),
            Action::Apply => Ok(result(current, step.request)),
            Action::Recall => Ok(applied_result(current, step.request)),
            Action::Abort | Action::Remove => Ok(answer(IntentAnswer::Gone)),
        };
    };
    Ok(match (&step.action, &intent.lock.role) {
        (Action::Commit(secondaries), Role::Undecided) => {
            apply(current, present, intent, Some(secondaries.as_slice()), facts)
        }
        (Action::Commit(_), Role::Committed(_)) => {
            let sum = present.metadata.past_writes.last().and_then(|own| own.sum);
            keep(RegisterOutcome::Written { dot: present.name(), sum })
        }
        (Action::Abort, Role::Undecided) => remove(present),
        (Action::Abort, Role::Committed(_)) if mutant("aborts after a commit") => remove(present),
        // No retry looks for the receipt of such a check, and it would push out those of the key's writers.
        (Action::Apply, Role::Secondary(_)) if !intent.writes() => remove(present),
        (Action::Apply, Role::Secondary(_)) => apply(current, present, intent, None, facts),
        (Action::Remove, Role::Secondary(_) | Role::Committed(_)) => remove(present),
        (Action::Recall, _) => result(current, step.request),
        (Action::Commit(_) | Action::Abort | Action::Apply | Action::Remove, _) => answer(IntentAnswer::Gone),
    })
}

/// Gives the register the version of its intent. With `secondaries`, the intent stays as the committed primary.
fn apply(
    current: &Object,
    present: &Sibling,
    intent: &Intent,
    secondaries: Option<&[IntentId]>,
    facts: &Facts<'_>,
) -> Verdict<'static> {
    assert!(!intent.is_committed(), "invariant: an intent is applied once (N3)");
    let receipt = Receipt { at_us: facts.now_us.max(intent.receipt.at_us), ..intent.receipt };
    let (mut version, completion) = match &intent.effect {
        Effect::Nothing => (present.clone(), Completion::Note(receipt)),
        Effect::Renewal(version) => (version.clone(), Completion::Note(receipt)),
        Effect::Write(version) => {
            let metadata = Metadata { modified_us: facts.now_us, ..version.metadata.clone() };
            (without_dot(version.value.clone(), metadata), Completion::Write(receipt))
        }
    };
    version.metadata.intent = secondaries.map(|secondaries| {
        let lock = Lock { serial: intent.lock.serial, role: Role::Committed(secondaries.to_vec()) };
        Arc::new(Intent { lock, ..intent.summary() })
    });
    let (origin, memory) = (Origin::Intent(Box::new(completion)), Some(Memory::of(current, facts)));
    Verdict::Write(NextVersion { version, origin, memory })
}

fn remove(present: &Sibling) -> Verdict<'static> {
    let mut version = present.clone();
    version.metadata.intent = None;
    let origin = Origin::Present(RegisterOutcome::Intent(IntentAnswer::Removed));
    Verdict::Write(NextVersion { version, origin, memory: None })
}

/// What the transaction with this write id has written here, as far as the key remembers.
fn result(current: &Object, request: u64) -> Verdict<'static> {
    let Some(earlier) = current.receipts().of(request) else { return answer(IntentAnswer::Gone) };
    // A renewal has kept the name of its version.
    let dot: Dot = current.register().filter(|version| earlier.follows(version)).map_or(earlier.dot, Sibling::name);
    keep(RegisterOutcome::Written { dot, sum: earlier.sum })
}

/// Like [`result`], but waits for a secondary of that transaction. Another key may have shown the receipt first (N5).
fn applied_result(current: &Object, request: u64) -> Verdict<'static> {
    let is_unapplied = |intent: &&Intent| {
        intent.receipt.id == request && matches!(intent.lock.role, Role::Secondary(_)) && intent.writes()
    };
    current.intent().filter(is_unapplied).map_or_else(|| result(current, request), locked)
}

/// The verdict on a commit whose primary is gone. Either the primary was aborted, or the same commit has arrived before and another
/// node has completed the transaction. The coordinator begins again after `Gone`, so that must be certain.
fn commit_without_primary(
    current: &Object,
    step: &Step,
    was_attempted: bool,
    facts: &Facts<'_>,
) -> Result<Verdict<'static>, Refusal> {
    if mutant("commits without its primary") {
        return Ok(keep(RegisterOutcome::Written { dot: Round(0).dot(1), sum: None }));
    }
    let receipts = current.receipts();
    if receipts.of(step.request).is_some() {
        // The receipt may be that of another attempt, which has yet to apply its secondaries (N5).
        let unfinished =
            current.intent().filter(|primary| primary.is_committed() && primary.receipt.id == step.request);
        return Ok(unfinished.map_or_else(|| answer(IntentAnswer::Repeated), locked));
    }
    // The receipt would have a higher counter than the primary. It can have gone by itself, with its row, or with its generation.
    let may_have_gone = receipts.may_lack_after(step.request, step.serial.counter)
        || facts.stable.seen.highest(ActorId::REGISTER) > step.serial.counter
        || current.generation != step.serial.generation;
    if was_attempted && may_have_gone && !mutant("trusts a missing receipt") {
        reached("commits with a forgotten outcome");
        return Err(Refusal::OutcomeForgotten);
    }
    Ok(answer(IntentAnswer::Gone))
}
