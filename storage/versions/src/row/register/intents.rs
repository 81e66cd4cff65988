//! Applies the requests of a multi-key transaction to one register, at that key's leader.
//!
//! A transaction has one *line* for each key: a write, an addition, or a *check* that only tests a condition. Its
//! coordinator first *prepares* each line ([`prepare`]): the leader evaluates it, but stores ("lays") the result as an
//! *intent* beside the present value, which locks the key. The intent on the lowest key is the *primary*, and the
//! others are *secondaries*. The coordinator then *resolves* them in steps ([`resolve`]):
//!
//! ```text
//! step         primary                           secondary
//! 1. prepare   intent, `Undecided`               intent, `Secondary`
//! 2. Commit    new value, receipt, `Committed`                           this decides the transaction
//! 3. Apply                                       new value, receipt, no intent
//! 4. Remove    no intent
//! ```
//!
//! To give up after step 1, it sends `Abort` to the primary, and `Remove` to the secondaries. If the coordinator fails,
//! any node that meets an intent can abort the transaction, or finish it after step 2. So a step can arrive twice.
//!
//! A transaction that is aborted or retried runs again as a new *attempt*, under the same write id. It must not commit
//! twice, so a prepare first looks for a *receipt*, the record of that id which steps 2 and 3 leave in the key.
//!
//! Each request gets a `RegisterVerdict`: `Keep` the register as it is, or `Write` a next version. Every version gets a
//! new dot, but clients know a value by its *name*, the dot under which it was first written. If `a` changes to `b`:
//!
//! ```text
//! after      dot   value   name   intent
//!            5     a       5
//! prepare    6     a       5      "write b", with the serial 6, by which later steps refer to it
//! apply      7     b       7
//! ```
//!
//! The store chooses the dot only after the verdict, so a next version has an `Origin` that says how to finish it. This
//! file mostly uses `Origin::Intent`, whose [`Completion`] fills in what depends on the dot. The invariants N1 to N14
//! are listed in `coordinator/src/transaction.rs`.

use std::sync::Arc;

use rondo_simulation::{mutant, reached};

use super::{
    NextVersion, Origin, Refusal, RegisterOutcome, RegisterVerdict, RequestHistory, UnchangedRegister, WriteFacts,
    evaluate_anew, is_as_expected, without_dot,
};
use crate::intent::{
    Action, Intent, IntentAnswer, IntentEffect, IntentId, IntentSerial, IntentStep, Lock, Prepare, PreparePurpose, Role,
};
use crate::{ActorId, Attempt, Change, Dot, Generation, Metadata, Object, Receipt, Round, Sibling};

/// What is left to do once the next version has its dot.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "it is boxed as a whole")]
pub(super) enum Completion {
    /// The present version gets this intent, and keeps its name. The function builds the response from the intent's
    /// serial, which is not known before the dot.
    Lay(Intent, fn(IntentSerial) -> IntentAnswer),
    /// An intent that writes a value is applied, and the value gets its name only now: 7 in the example above, not 6. A
    /// client that has read `a` under the dot 6 would otherwise seem to have seen `b`.
    Write(Receipt),
    /// The intent of a check or a TTL renewal is applied. The version keeps its name, and the key gets this receipt.
    Note(Receipt),
}

impl Completion {
    /// Completes the version, which has just got its dot, and returns the response. Unless an intent is laid, this adds
    /// the transaction's receipt to `history`.
    pub(super) fn complete(
        self,
        version: &mut Sibling,
        generation: Generation,
        history: Option<&mut RequestHistory>,
    ) -> RegisterOutcome {
        let dot = version.dot;
        let receipt = match self {
            Self::Lay(mut intent, respond) => {
                let serial = IntentSerial { generation, counter: dot.counter };
                intent.lock.serial = serial;
                if let IntentEffect::Write(next) | IntentEffect::Renewal(next) = &mut intent.effect {
                    next.dot = dot;
                }

                assert!(version.metadata.intent.is_none(), "invariant: a key has one intent at a time (N1)");
                version.metadata.intent = Some(Arc::new(intent));
                return RegisterOutcome::Intent(respond(serial));
            }
            Self::Write(receipt) => {
                // The last entry of `past_writes` is this write. Its `counter` is the name, and `sum` an addition's
                // result.
                let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
                own.counter = dot.counter;
                Receipt { dot, sum: own.sum, ..receipt }
            }
            Self::Note(receipt) => Receipt { dot, ..receipt },
        };

        let receipts = &mut history.expect("invariant: an intent that is applied leaves a receipt (N8)").receipts;
        // The transaction has committed, so it cannot be refused for lack of room. If the row has too many receipts of
        // retried requests, the oldest go instead.
        if receipt.is_retried {
            receipts.make_room();
        }
        receipts.add(receipt);

        RegisterOutcome::Written { dot: version.name(), sum: receipt.sum }
    }
}

fn keep(outcome: RegisterOutcome) -> RegisterVerdict<'static> {
    RegisterVerdict::Keep(UnchangedRegister { outcome, history: None })
}

fn answer(answer: IntentAnswer) -> RegisterVerdict<'static> {
    keep(RegisterOutcome::Intent(answer))
}

/// The verdict on a request that has met this intent.
pub(super) fn locked(intent: &Intent) -> RegisterVerdict<'static> {
    RegisterVerdict::locked(intent.lock.clone())
}

impl Object {
    /// Whether the register passes a check of a transaction at this time, in µs since 1970.
    pub fn passes(&self, check: &Change, now_us: u64) -> bool {
        is_as_expected(self, check, now_us)
    }
}

/// What a key knows of earlier attempts of a transaction (N8).
#[derive(Clone, Copy, PartialEq, Eq)]
enum EarlierAttempts {
    /// One has committed, and has left this receipt.
    Committed(Receipt),
    /// The key has no receipt, and cannot have forgotten one.
    NoneCommitted,
    /// The key has no receipt, but may have forgotten one.
    Unknown,
}

/// Handles a prepare. In this file, `prepare.attempt` is the random id of the transaction's attempt, whereas
/// `change.attempt` has the client's details, such as whether it is retrying. The purpose of a prepare is one of:
///
/// - `Lay`, the usual one, lays the intent. It answers `Laid`, or `LaidInDoubt` if the key may have forgotten the
///   receipt of an earlier attempt. `LayOrRefuse` is its older form, for cluster version 9.
/// - `Trial` only evaluates the line, and answers `Holds` if it would succeed.
/// - `Recall` only asks whether an attempt has committed. It answers `New` if none has, and fails if the key cannot
///   tell.
///
/// In each case, the answer is `Repeated` if an attempt has committed. `facts` has the time and the node's state.
pub(super) fn prepare<'a>(
    current: &Object,
    prepare: &'a Prepare,
    facts: &WriteFacts<'_>,
) -> Result<RegisterVerdict<'a>, Refusal> {
    let change = prepare.line.change().expect("invariant: a line is a write, an addition or a check");
    let is_recall = prepare.purpose == PreparePurpose::Recall;

    // Usually the key has no intent. If it has one, the receipts cannot be trusted yet: it may be the secondary of an
    // earlier attempt that has committed, and it leaves no receipt until it is applied.
    let own_serial = match current.intent() {
        None => None,
        // A recall writes nothing, so the intent of another transaction is not in its way.
        Some(other) if is_recall && other.receipt.id != change.metadata.write_id => None,
        // The same prepare has arrived before, and has laid this intent. It gets the same serial again (N1).
        Some(own) if !is_recall && own.attempt == prepare.attempt && !own.is_committed() => Some(own.lock.serial),
        Some(other) => return Ok(locked(other)),
    };

    let history = RequestHistory::of(current, facts);
    let earlier = earlier_attempts(&history, prepare, change, facts);

    if let Some(serial) = own_serial {
        let is_certainly_new = matches!(earlier, Ok(EarlierAttempts::NoneCommitted));
        let is_in_doubt = matches!(prepare.purpose, PreparePurpose::Lay { .. }) && !is_certainly_new;
        return Ok(answer(if is_in_doubt { IntentAnswer::LaidInDoubt(serial) } else { IntentAnswer::Laid(serial) }));
    }

    // The key is not locked, or this is a recall that ignores the lock.
    match earlier? {
        EarlierAttempts::Committed(receipt) => Ok(replay(current, change, receipt, history)),
        EarlierAttempts::NoneCommitted if is_recall => Ok(answer(IntentAnswer::New)),
        EarlierAttempts::Unknown if is_recall => Err(Refusal::OutcomeForgotten),
        earlier @ (EarlierAttempts::NoneCommitted | EarlierAttempts::Unknown) => {
            Ok(evaluate_line(current, prepare, change, earlier, facts))
        }
    }
}

/// Looks in the key's receipts for an earlier attempt of the transaction.
fn earlier_attempts(
    history: &RequestHistory,
    prepare: &Prepare,
    change: &Change,
    facts: &WriteFacts<'_>,
) -> Result<EarlierAttempts, Refusal> {
    let id = change.metadata.write_id;

    let mut may_have_forgotten = false;
    // Each arm looks up the id. `receipts.of` does only that. `find_receipt` can also refuse the request, as for a
    // reused `Idempotency-Key`, and `check_attempt` refuses a retry whose receipt may be forgotten too.
    let receipt = match prepare.purpose {
        // The usual case. A key that may have forgotten the receipt says so, and does not refuse. A commit leaves a
        // receipt on every written key, so the coordinator can go on if any one of them is certain to have none.
        PreparePurpose::Lay { .. } | PreparePurpose::Recall => {
            let receipt = history.find_receipt(change, facts)?;
            may_have_forgotten = !history.would_remember(change, facts);
            receipt
        }
        // At cluster version 9, the primary decides alone, and refuses the transaction if it is in doubt. A prepare
        // that names no `primary` is for the primary itself.
        PreparePurpose::LayOrRefuse if prepare.primary.is_none() => {
            let receipt = history.check_attempt(change, facts)?;
            if receipt.is_none() && history.may_have_forgotten_retry(change, facts) {
                return Err(Refusal::OutcomeForgotten);
            }
            receipt
        }
        // A secondary at cluster version 9, or a trial. The coordinator has other keys rule out a forgotten receipt.
        PreparePurpose::LayOrRefuse | PreparePurpose::Trial => history.receipts.of(id),
    };

    let ignores_receipt = mutant("prepares in spite of a receipt");
    match receipt {
        // The fingerprint is a longer hash of the request than its id. If it differs, this is another transaction.
        Some(receipt) if receipt.fingerprint != change.attempt.fingerprint => {
            return Err(Refusal::IdempotencyKeyReused);
        }
        Some(_) if ignores_receipt => {}
        Some(receipt) => return Ok(EarlierAttempts::Committed(receipt)),
        // An id is derived from the `Idempotency-Key` and the content, so other content usually has another id.
        None if history.receipts.has_other_content(id) => return Err(Refusal::IdempotencyKeyReused),
        None => {}
    }

    if mutant("trusts a key that has forgotten") {
        return Ok(EarlierAttempts::NoneCommitted);
    }
    Ok(if may_have_forgotten { EarlierAttempts::Unknown } else { EarlierAttempts::NoneCommitted })
}

/// The verdict on a transaction that has committed before. The response is always `Repeated`.
fn replay(
    current: &Object,
    change: &Change,
    earlier: Receipt,
    mut history: RequestHistory,
) -> RegisterVerdict<'static> {
    if !change.attempt.is_retry {
        return answer(IntentAnswer::Repeated);
    }

    // Another attempt may still be under way, and must find the receipt. So the receipt is marked as retried, which
    // keeps it for longer, and the present version is written again to carry that mark to a majority. `Origin::Present`
    // keeps the version's name, and holds the response.
    history.record_retry(earlier);
    let origin = Origin::Present(RegisterOutcome::Intent(IntentAnswer::Repeated));
    RegisterVerdict::Write(NextVersion { version: present_version(current), origin, history: Some(history) })
}

/// Evaluates a line on a key that is not locked. If the line holds, lays its intent, except in a trial.
fn evaluate_line<'a>(
    current: &Object,
    prepare: &Prepare,
    change: &'a Change,
    earlier: EarlierAttempts,
    facts: &WriteFacts<'_>,
) -> RegisterVerdict<'a> {
    assert!(current.intent().is_none(), "invariant: a line is evaluated only on a key without an intent (N1)");

    // The line is evaluated like a single request, and the verdict becomes the intent's effect. A new value has
    // `Origin::Write`, and any other next version only has a new TTL. A check that holds has the outcome `Read`.
    let effect = match evaluate_anew(current, &prepare.line, change, None, facts) {
        RegisterVerdict::Write(NextVersion { version, origin: Origin::Write(_), .. }) => IntentEffect::Write(version),
        RegisterVerdict::Write(NextVersion { version, .. }) => IntentEffect::Renewal(version),
        RegisterVerdict::Keep(UnchangedRegister { outcome: RegisterOutcome::Read, .. }) => IntentEffect::Nothing,
        refused @ RegisterVerdict::Keep(_) => return refused,
    };

    if prepare.purpose == PreparePurpose::Trial {
        return answer(IntentAnswer::Holds);
    }

    let is_check = effect == IntentEffect::Nothing;
    let skips_checks = mutant("checks lay no intent");
    if skips_checks && is_check && prepare.primary.is_some() {
        return answer(IntentAnswer::Laid(IntentSerial { generation: current.generation, counter: 0 }));
    }

    // A secondary points to its primary. The primary itself begins as `Undecided`.
    let role = match &prepare.primary {
        Some(primary) => Role::Secondary(primary.clone()),
        None => Role::Undecided,
    };

    // The intent is dated by the fastest clock in the cluster. By a slow clock, it would look overdue to the other
    // nodes at once, and they would abort a healthy transaction.
    let laid_us = facts.node.fastest_us(facts.now_us);
    let intent = Intent {
        // The serial is filled in when the version gets its dot.
        lock: Lock { serial: IntentSerial::default(), role },
        attempt: prepare.attempt,
        receipt: receipt_of(change, laid_us),
        // The coordinator has reads wait too if the transaction takes effect before its commit (N12).
        blocks_reads: prepare.purpose == PreparePurpose::Lay { blocks_reads: true } && !is_check,
        effect,
    };

    let respond =
        if earlier == EarlierAttempts::NoneCommitted { IntentAnswer::Laid } else { IntentAnswer::LaidInDoubt };
    let origin = Origin::Intent(Box::new(Completion::Lay(intent, respond)));
    RegisterVerdict::Write(NextVersion { version: present_version(current), origin, history: None })
}

/// The register's version, or an empty one for a key that has none, so that it can carry an intent.
fn present_version(current: &Object) -> Sibling {
    current.register().cloned().unwrap_or_else(|| without_dot(None, Metadata::default()))
}

/// The receipt that the line's intent leaves if it is applied. Its dot is filled in then.
fn receipt_of(change: &Change, now_us: u64) -> Receipt {
    let Attempt { is_retry: is_repeated, is_client_retry: is_resent, series, fingerprint, asked_us, .. } =
        change.attempt;
    // `is_retry` covers retries by a node or by the client, and `is_client_retry` only the latter. The dot is a
    // placeholder. The receipt is never dated before the client's node began the request (`asked_us`).
    let first = Receipt::new(change.metadata.write_id, Round(0).dot(0), asked_us.max(now_us));
    Receipt { is_retried: is_repeated, is_resent, series, fingerprint, ..first }
}

/// Commits, aborts, applies or removes the intent that `step.serial` names. The answer `Gone` means that the key has no
/// such intent, or that its role does not allow the action.
///
/// `step.request` is the transaction's write id. `was_attempted` says that the step was sent before and got no
/// response, so a leader may have carried it out. `Action::Recall` changes nothing: it asks what a committed
/// transaction has written here, whereas `PreparePurpose::Recall` asks whether it has committed.
pub(super) fn resolve(
    current: &Object,
    step: &IntentStep,
    was_attempted: bool,
    facts: &WriteFacts<'_>,
) -> Result<RegisterVerdict<'static>, Refusal> {
    let mut intent = current.intent().filter(|intent| intent.lock.serial == step.serial);
    if mutant("finishes any intent") {
        intent = current.intent();
    }

    // The intent is gone: this step has arrived twice, or another node has resolved the intent.
    let Some((present, intent)) = current.register().zip(intent) else {
        return match step.action {
            Action::Commit(_) => commit_without_primary(current, step, was_attempted, facts),
            Action::Apply => Ok(result_from_receipt(current, step.request)),
            Action::Recall => Ok(result_once_applied(current, step.request)),
            Action::Abort | Action::Remove => Ok(answer(IntentAnswer::Gone)),
        };
    };

    let aborts_after_commit = mutant("aborts after a commit");
    Ok(match (&step.action, &intent.lock.role) {
        (Action::Commit(secondaries), Role::Undecided) => {
            apply(current, present, intent, Some(secondaries.as_slice()), facts)
        }
        // The commit has arrived before, so the present version is its result.
        (Action::Commit(_), Role::Committed(_)) => {
            let sum = present.metadata.past_writes.last().and_then(|own| own.sum);
            keep(RegisterOutcome::Written { dot: present.name(), sum })
        }

        (Action::Abort, Role::Undecided) => remove(present),
        (Action::Abort, Role::Committed(_)) if aborts_after_commit => remove(present),

        // A secondary that only checks leaves no receipt. No retry would look for it, and it would push out the
        // receipts of the key's writers.
        (Action::Apply, Role::Secondary(_)) if !intent.writes() => remove(present),
        (Action::Apply, Role::Secondary(_)) => apply(current, present, intent, None, facts),

        (Action::Remove, Role::Secondary(_) | Role::Committed(_)) => remove(present),
        (Action::Recall, _) => result_from_receipt(current, step.request),

        // The step does not fit the intent's role. In particular, a committed primary cannot be aborted (N3).
        (Action::Commit(_) | Action::Abort | Action::Apply | Action::Remove, _) => answer(IntentAnswer::Gone),
    })
}

/// Gives the register the version of its intent. `secondaries` is `Some` for the primary (step 2), whose intent stays
/// as `Committed`, and `None` for a secondary (step 3).
fn apply(
    current: &Object,
    present: &Sibling,
    intent: &Intent,
    secondaries: Option<&[IntentId]>,
    facts: &WriteFacts<'_>,
) -> RegisterVerdict<'static> {
    assert!(!intent.is_committed(), "invariant: an intent is applied once (N3)");

    let receipt = Receipt { at_us: facts.now_us.max(intent.receipt.at_us), ..intent.receipt };
    let (mut version, completion) = match &intent.effect {
        IntentEffect::Nothing => (present.clone(), Completion::Note(receipt)),
        IntentEffect::Renewal(version) => (version.clone(), Completion::Note(receipt)),
        IntentEffect::Write(version) => {
            let metadata = Metadata { modified_us: facts.now_us, ..version.metadata.clone() };
            (without_dot(version.value.clone(), metadata), Completion::Write(receipt))
        }
    };

    // A committed primary stays, so that a node that meets a secondary can look up the decision. `summary` copies the
    // intent without its effect, which is applied now. For a secondary, this line removes the intent.
    version.metadata.intent = secondaries.map(|secondaries| {
        let lock = Lock { serial: intent.lock.serial, role: Role::Committed(secondaries.to_vec()) };
        Arc::new(Intent { lock, ..intent.summary() })
    });

    let origin = Origin::Intent(Box::new(completion));
    let history = Some(RequestHistory::of(current, facts));
    RegisterVerdict::Write(NextVersion { version, origin, history })
}

/// Writes the present version again, without its intent.
fn remove(present: &Sibling) -> RegisterVerdict<'static> {
    let mut version = present.clone();
    version.metadata.intent = None;
    let origin = Origin::Present(RegisterOutcome::Intent(IntentAnswer::Removed));
    RegisterVerdict::Write(NextVersion { version, origin, history: None })
}

/// What the transaction with this write id has written here, as far as the key remembers.
fn result_from_receipt(current: &Object, request: u64) -> RegisterVerdict<'static> {
    let Some(earlier) = current.receipts().of(request) else { return answer(IntentAnswer::Gone) };

    // A write responds with its receipt's dot. But a renewal keeps the name of the version that it renews. So if the
    // present version was named no later than the receipt (`is_not_before`), the response has that name.
    let dot: Dot = match current.register() {
        Some(version) if earlier.is_not_before(version) => version.name(),
        _ => earlier.dot,
    };
    keep(RegisterOutcome::Written { dot, sum: earlier.sum })
}

/// Like [`result_from_receipt`], but reports the key as locked while it has an unapplied secondary of the transaction.
///
/// A retry may find the receipt on another key first. Its client must not get a response before all the intents are
/// applied (N5).
fn result_once_applied(current: &Object, request: u64) -> RegisterVerdict<'static> {
    if let Some(intent) = current.intent() {
        let is_own_secondary = intent.receipt.id == request && matches!(intent.lock.role, Role::Secondary(_));
        if is_own_secondary && intent.writes() {
            return locked(intent);
        }
    }
    result_from_receipt(current, request)
}

/// The verdict on a commit whose primary is gone.
///
/// Either the primary was aborted, or the same commit has arrived before and another node has completed the
/// transaction. After `Gone`, the coordinator runs the transaction again, so `Gone` is the response only if no commit
/// can have happened.
fn commit_without_primary(
    current: &Object,
    step: &IntentStep,
    was_attempted: bool,
    facts: &WriteFacts<'_>,
) -> Result<RegisterVerdict<'static>, Refusal> {
    if mutant("commits without its primary") {
        return Ok(keep(RegisterOutcome::Written { dot: Round(0).dot(1), sum: None }));
    }

    let receipts = current.receipts();
    if receipts.of(step.request).is_some() {
        // The receipt may be that of another attempt, which has yet to apply its secondaries (N5).
        if let Some(primary) = current.intent()
            && primary.is_committed()
            && primary.receipt.id == step.request
        {
            return Ok(locked(primary));
        }
        return Ok(answer(IntentAnswer::Repeated));
    }

    if mutant("trusts a missing receipt") {
        return Ok(answer(IntentAnswer::Gone));
    }

    // There is no receipt, which usually means that the primary was aborted. That is certain if the commit is sent for
    // the first time. Otherwise (`was_attempted`) it may have been carried out, with a dot counter above the primary's,
    // and its receipt may have gone in one of three ways.
    //
    // The row has forgotten a receipt with such a counter.
    let may_be_forgotten = receipts.may_lack_after(step.request, step.serial.counter);
    // The key was deleted and reaped. That needs every replica to have seen (`stable.seen`) such a counter.
    let may_be_reaped = facts.stable.seen.highest(ActorId::REGISTER) > step.serial.counter;
    // The bucket has changed its mode.
    let has_new_generation = current.generation != step.serial.generation;
    let may_have_gone = may_be_forgotten || may_be_reaped || has_new_generation;
    if was_attempted && may_have_gone {
        reached("commits with a forgotten outcome");
        return Err(Refusal::OutcomeForgotten);
    }
    Ok(answer(IntentAnswer::Gone))
}
