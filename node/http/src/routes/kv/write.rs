//! Carries out a [`Write`], and makes its [`Reply`].

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{Failure, Origin, Outcome, ReadAnswer, WriteAnswer, WriteRequest};
use rondo_ring::ClusterVersion;
use rondo_server::{Answered, aside};
use rondo_simulation::mutant;
use rondo_storage::store::{Attempt, Change, Condition};
use rondo_storage::versions::document::{self, Action, Fields};
use rondo_storage::versions::{CausalContext, Citations, ETag, Metadata, Receipt, Sibling};

use crate::admission::Class;
use crate::admission::backlog::Work;
use crate::admission::siblings::ExpectedSiblings;
use crate::mistake::Warning;
use crate::problem::{Kind, Problem};
use crate::request::conditions::PreferredReturn;
use crate::request::content_negotiation::ResponseFormat;
use crate::request::params::RequestKind;
use crate::request::read_conditions::ReadConditions;
use crate::routes::kv::documents::seen_fields_version;
use crate::routes::kv::final_rejection::{self, ExpectedETags};
use crate::routes::kv::get::NotRead;
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::{self, ObjectRequest, failed};
use crate::routes::kv::operation::{Write, WriteKind};
use crate::routes::kv::registers;
use crate::routes::kv::reply::{Acks, Payload, Reply};
use crate::routes::kv::{documents, get, quota, ttl_guard};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

/// Pause before a read is repeated because the write that it needs cannot be read yet.
const PAUSE: Duration = Duration::from_millis(5);

/// A successful write.
pub(crate) struct Written {
    pub(crate) answer: WriteAnswer,
    /// The value that was sent to the replicas, if the client asked for it.
    content: Option<Box<(Option<Bytes>, Metadata)>>,
    /// A mistake that only the write itself has shown.
    warning: Option<Warning>,
}

impl Written {
    /// The sight for the response to the PUT of a document with these fields.
    async fn seen_fields(&self, state: &HttpState, fields: Fields) -> Vec<u8> {
        let shown = self.content.as_deref().map(|(_, metadata)| metadata.clone()).unwrap_or_default();
        let (version, seen) = (seen_fields_version(state), self.answer.context.clone());
        aside(fields.bytes(), move || fields.seen_fields_at(version, &seen, &shown)).await
    }
}

/// Carries out a write, and returns the result for its client.
pub(crate) async fn answer(state: &HttpState, write: Write<'_>, timing: &mut RequestTiming) -> Result<Reply, Problem> {
    let Write { asked, kind, preferred, .. } = write;
    if quota::may_add_tombstone(state, &write)
        && let Some(read) = Box::pin(quota::read_absence(state, asked, timing)).await
    {
        return Ok(deleted_nothing(asked, &read));
    }
    // A client that replaces a document has seen the fields that it sends.
    let sent = match write.change.edit.as_ref().map(|edit| &edit.action) {
        Some(Action::Replace(fields)) => Some(fields.clone()),
        _ => None,
    };
    let written = match carry_out(state, write, timing).await {
        Err(problem) if problem.kind() == Kind::NotANumber => {
            return Err(Box::pin(documents::explain_not_a_number(state, asked, problem, timing)).await);
        }
        written => written?,
    };
    // The write has succeeded, so a read that fails only leaves the preference unapplied.
    if (kind, preferred) == (WriteKind::Patch, PreferredReturn::Representation)
        && let Ok(read) = Box::pin(read_back(state, asked, &written.answer, timing)).await
    {
        let is_replayed = written.answer.is_replayed;
        return Ok(Reply { is_representation: true, is_replayed, warning: asked.warning.clone(), ..read });
    }
    let mut seen_fields = if let Some(fields) = sent { written.seen_fields(state, fields).await } else { Vec::new() };
    if written.answer.has_counters {
        document::note_counters(&mut seen_fields);
    }
    seen_fields.extend_from_slice(&answer_citations(state, asked, &written.answer).0);
    Ok(reply(asked, kind, written, &seen_fields))
}

/// The receipts that the token of a write's answer cites. After a weak write, a majority may still lack those of the request.
pub(crate) fn answer_citations(state: &HttpState, asked: &ObjectRequest, answer: &WriteAnswer) -> Citations {
    let is_weak = answer.sloppy || answer.acks <= answer.n / 2;
    answer.citations.with(&if is_weak { citations(state, asked) } else { Bytes::new() })
}

/// The receipts that the client's token cites (V14). They stand in the place of a document's sight.
fn citations(state: &HttpState, asked: &ObjectRequest) -> Bytes {
    let has_receipts = || state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::EXACT_WRITES);
    let cites = !asked.document.seen_fields.is_empty() && !asked.bucket.holds_documents() && has_receipts();
    if cites { asked.document.seen_fields.clone() } else { Bytes::new() }
}

/// Carries out a write.
pub(crate) async fn carry_out(
    state: &HttpState,
    mut write: Write<'_>,
    timing: &mut RequestTiming,
) -> Result<Written, Problem> {
    let asked = write.asked;
    if write.kind == WriteKind::Renew {
        // Boxed, so that the future of every other write stays small.
        return Box::pin(renew(state, write, timing))
            .await
            .map_err(|problem| Need::Renewal.explain(state, asked, problem));
    }
    if let Err(refusal) = quota::check(state, &write) {
        Box::pin(quota::excuse(state, &write, refusal, timing)).await?;
    }
    let is_conditional = write.change.condition.is_some();
    if is_conditional && asked.client.restores(asked.key.bucket()) && !asked.bucket.is_linearizable() {
        Box::pin(state.service().serialize_writes(asked.key.bucket())).await;
        write.change.metadata.is_restored = write.kind == WriteKind::Put
            && state.view()?.cluster_version() >= ClusterVersion::RESTORED_VERSIONS
            && !mutant("restores like any other write");
    }

    let expected = ExpectedETags::of(state, &write);
    attempt(state, write, timing).await?.map_err(|failure| {
        let is_final = expected.is_some_and(|etags| etags.are_replaced(&failure));
        let problem = failed(state, failure, asked, RequestKind::Write);
        if is_final {
            return final_rejection::mark(problem);
        }
        if is_conditional { Need::Condition.explain(state, asked, problem) } else { problem }
    })
}

/// Passes a write to the coordinator, and returns its answer. A 429 if too many wait already.
async fn attempt(
    state: &HttpState,
    write: Write<'_>,
    timing: &mut RequestTiming,
) -> Result<Result<Written, Failure>, Problem> {
    let name = write.name();
    let named = name.map(|name| name.id);
    let Write { asked, kind, mut change, preferred } = write;
    let bytes = change.value_bytes();
    let work = Work { bytes, now: state.service().now(), deadline: asked.deadline };
    let turn = state.admit(if asked.has_spare_room { Class::Free } else { Class::Write(work) }, &asked.client)?;
    asked.note_bytes(state, || bytes);
    let content = (preferred == PreferredReturn::Representation)
        .then(|| Box::new((change.value.clone(), change.metadata.clone())));
    if let Some(attempt) = keyed_attempt(state, asked) {
        let has_fingerprints = state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::LONG_HASHES);
        let fingerprint = name.filter(|_| has_fingerprints).map(|name| name.fingerprint);
        let place = asked.idempotency_key.and_then(IdempotencyKey::place);
        change.attempt = Attempt { fingerprint, position: place, ..attempt };
    }
    change.attempt.is_extra = asked.has_spare_room && has_frugal_reads(state);
    change.attempt.is_restore = asked.client.restores(asked.key.bucket())
        && state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::RESTORED_SIBLINGS);
    let write_id = named.unwrap_or_else(|| state.ids().write_id());
    let (result, warning) = if asked.bucket.is_linearizable() {
        change.metadata.write_id = write_id.get();
        // Boxed, so that the future of every other write stays small.
        Box::pin(ttl_guard::write(state, asked, change, kind, timing)).await
    } else {
        // A random id is stored only if the write is forwarded.
        change.metadata.write_id = named.map_or(0, NonZeroU64::get);
        change.attempt.citations = citations(state, asked);
        let before = asked.elapsed(state);
        let writing = state.service().write(request(state, asked, *change, write_id), timing.trace.clone());
        let Answered { result, steps } = writing.await;
        timing.add_steps(steps);
        timing.quorum = Some(asked.elapsed(state).saturating_sub(before));
        (result, None)
    };
    turn.complete(&result, state.service().now());
    if result.as_ref().is_ok_and(|answer| answer.siblings <= 1) {
        // A node that is no replica would not learn otherwise that the siblings are gone.
        state.service().sibling_sizes().note(&asked.key, None);
    }
    Ok(result.map(|answer| Written { answer, content, warning }))
}

/// Whether all replicas keep the extra lines of a batch from holding large values.
pub(crate) fn has_frugal_reads(state: &HttpState) -> bool {
    state.view().is_ok_and(|view| view.cluster_version() >= ClusterVersion::EXACT_BATCHES)
}

/// What a request with an `Idempotency-Key` says about its earlier attempts.
pub(crate) fn keyed_attempt(state: &HttpState, asked: &ObjectRequest) -> Option<Attempt> {
    let name = asked.idempotency_key?;
    let age = name.age().map(|sent| state.service().age_on_arrival(sent));
    // With `repeats`, the context says since when the first attempt must be remembered.
    let age = age.or(asked.document.repeats.as_ref().map(|_| Duration::ZERO));
    Some(state.service().attempt(age, name.series()))
}

fn request(state: &HttpState, asked: &ObjectRequest, change: Change, write_id: NonZeroU64) -> WriteRequest {
    tracing::trace!(target: "rondo::step", "write {:?}", asked.key);
    WriteRequest {
        key: asked.key.clone(),
        change,
        n: asked.bucket.first_n(),
        w: state.service().level(asked.key.bucket(), &asked.bucket, asked.options.w),
        quorum: asked.options.quorum,
        deadline: asked.deadline,
        origin: Origin::Client { write_id },
        locality: Default::default(),
    }
}

/// Reads the value, and has its version renewed on the condition that the key still shows only that one. If another write
/// came between, it reads again. The version keeps its ETag, and the contexts that cover it.
///
/// During an upgrade, the value is written as a new version instead. That can conflict with a concurrent write.
async fn renew(state: &HttpState, write: Write<'_>, timing: &mut RequestTiming) -> Result<Written, Problem> {
    let has_receipts = state.view()?.cluster_version() >= ClusterVersion::EXACT_WRITES;
    let idempotency_key = write.asked.idempotency_key.filter(|_| has_receipts);
    let mut asked = ObjectRequest { idempotency_key, ..write.asked.clone() };
    // The write needs a majority in any case. With fewer replicas, the read could miss the value.
    asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, asked.options.w);
    let mut held = state.admit(Class::Upload, &asked.client)?;
    let mut has_met_another = false;
    while state.service().now() < asked.deadline {
        let read = match get::fetch(state, &asked, timing).await {
            Ok(read) => read,
            // The other write is still in its coordinator's queue.
            Err(Failure::ContextNotReached) if has_met_another => {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            Err(failure) => return Err(failed(state, failure, &asked, RequestKind::Write)),
        };
        let earlier = idempotency_key.and_then(|name| read.object.receipts().of(name.of_renewal().id.get()));
        let version = match evaluate(&asked, &read, write.change.condition.as_ref(), state.service().wall_us()) {
            Ok(version) => version,
            Err(problem) => return recall_renewal(state, &asked, &read)?.ok_or(problem),
        };
        let unchanged = match ETag::of([version.name()]) {
            Some(etag) if state.view()?.cluster_version() >= ClusterVersion::OVERWRITES => Condition::Renewing(etag),
            etag => Condition::AnyOf(etag.into_iter().collect()),
        };
        let Sibling { value, metadata, .. } = version.clone();
        held.grow_to(value.as_ref().map_or(0, Bytes::len))?;
        let metadata = Metadata { modified_us: 0, expires_us: 0, ..metadata };
        // The condition names the version that is replaced. A context could leave it as a sibling.
        let change =
            Box::new(Change { value, metadata, condition: Some(unchanged), context: None, ..*write.change.clone() });
        let keeps_name = change.renews();
        // The value of a later write is not what the first attempt has renewed.
        let is_same = earlier.is_none_or(|earlier| earlier.follows(version));
        match attempt(state, Write { asked: &asked, change, ..write }, timing).await? {
            // The TTL that the first attempt has set is gone with its version.
            Ok(Written { answer, .. }) if !is_same => {
                return Ok(Written { answer: WriteAnswer { expires_us: 0, ..answer }, content: None, warning: None });
            }
            // A replica that recognises the renewal of a version that is replaced by now no longer knows its name.
            Ok(Written { answer, content, warning }) if keeps_name => {
                return Ok(Written { answer: WriteAnswer { dot: version.name(), ..answer }, content, warning });
            }
            Ok(written) => return Ok(written),
            Err(Failure::ConditionFailed { etag, context, .. }) => {
                if let Some(replicas_us) = time_of_evaluator(&asked, &read, etag.as_ref(), &context) {
                    evaluate(&asked, &read, write.change.condition.as_ref(), replicas_us)?;
                }
                // Otherwise the next read could miss what the coordinator of the write has.
                let mut newer = read.object.context.clone();
                newer.join(&context);
                (asked.context, has_met_another) = (Some(newer), true);
            }
            Err(failure) => return Err(failed(state, failure, &asked, RequestKind::Write)),
        }
    }
    let detail = "other writes kept replacing the value until the request timed out; its TTL has not changed";
    Err(Problem::new(Kind::TimedOut, detail).outcome(Outcome::NotApplied))
}

/// The first answer to a renewal that would be refused now, if it is a retry of one that has succeeded. An error if the key
/// may have forgotten that (V12): the first attempt itself may have ended the value, by setting a short TTL.
fn recall_renewal(state: &HttpState, asked: &ObjectRequest, read: &ReadAnswer) -> Result<Option<Written>, Problem> {
    let retry = keyed_attempt(state, asked).filter(|attempt| attempt.is_repeated);
    let Some((name, Attempt { since_us, .. })) = asked.idempotency_key.zip(retry) else { return Ok(None) };
    let (id, receipts) = (name.of_renewal().id.get(), read.object.receipts());
    let may_be_reaped = since_us.saturating_add(Receipt::window_us(id)) < state.service().wall_us();
    match receipts.of(id) {
        None if may_be_reaped || receipts.may_lack_since(id, since_us) => {
            Err(failed(state, Failure::OutcomeForgotten, asked, RequestKind::Write))
        }
        earlier => Ok(earlier.map(|earlier| renewed_before(read, &earlier))),
    }
}

/// The answer to a renewal that has succeeded once, and would be refused now.
fn renewed_before(read: &ReadAnswer, earlier: &Receipt) -> Written {
    let version = read.object.siblings.iter().find(|version| earlier.follows(version));
    let dot = version.map_or(earlier.dot, Sibling::name);
    let answer = WriteAnswer {
        dot,
        context: [dot].into_iter().collect(),
        siblings: 1,
        modified_us: version.map_or(earlier.at_us, |version| version.metadata.modified_us),
        expires_us: version.map_or(0, |version| version.metadata.expires_us),
        acks: read.acks,
        n: read.n,
        hinted: 0,
        sloppy: read.sloppy,
        has_counters: false,
        citations: read.object.citations(),
        sum: None,
        is_replayed: true,
    };
    Written { answer, content: None, warning: None }
}

/// Returns the version that gets the new TTL.
fn evaluate<'a>(
    asked: &ObjectRequest,
    read: &'a ReadAnswer,
    condition: Option<&Condition>,
    now_us: u64,
) -> Result<&'a Sibling, Problem> {
    let version = get::only_version(asked, read, now_us)?;
    let conflict = asked.bucket.conflict;
    let etag = read.object.etag(now_us, conflict);
    if condition.is_some_and(|condition| !condition.holds(&read.object, now_us, conflict)) {
        let context = asked.seen(&read.object).into_owned();
        return Err(objects::condition_failed(etag.as_ref(), &context, &read.citations(now_us), asked));
    }
    Ok(version)
}

/// A time at which the object has the ETag that a replica has found without knowing further writes. The two clocks then disagree
/// on an expiry. The replica's counts, or the renewal would be attempted again and again until they agree.
fn time_of_evaluator(
    asked: &ObjectRequest,
    read: &ReadAnswer,
    etag: Option<&ETag>,
    known: &CausalContext,
) -> Option<u64> {
    let mut times_us = read.object.expiries_us().flat_map(|expires_us| [expires_us - 1, expires_us]);
    let found = times_us.find(|time_us| read.object.etag(*time_us, asked.bucket.conflict).as_ref() == etag);
    found.filter(|_| read.object.context == *known)
}

/// Reads the result of a patch.
async fn read_back(
    state: &HttpState,
    asked: &ObjectRequest,
    written: &WriteAnswer,
    timing: &mut RequestTiming,
) -> Result<Reply, NotRead> {
    let asked = ObjectRequest { context: Some(written.context.clone()), ..asked.clone() };
    let now = state.service().now();
    get::read(
        state,
        &asked,
        now,
        ExpectedSiblings::default(),
        &ResponseFormat::Value(None),
        &ReadConditions::default(),
        timing,
    )
    .await
}

fn reply(asked: &ObjectRequest, kind: WriteKind, written: Written, seen_fields: &[u8]) -> Reply {
    let WriteAnswer { dot, context, siblings, modified_us, expires_us, acks, n, hinted, sloppy, sum, .. } =
        written.answer;
    let is_replayed = written.answer.is_replayed;
    let payload = match (kind, written.content.map(|content| *content)) {
        (WriteKind::Put | WriteKind::Renew, Some((value, metadata))) => {
            Payload::Value(Sibling { dot, value, metadata: Metadata { modified_us, expires_us, ..metadata } })
        }
        (WriteKind::Add(..), _) => Payload::Sum(sum.unwrap_or_default()),
        _ => Payload::Nothing,
    };
    let leaves_value = kind != WriteKind::Delete;
    let has_siblings = siblings > u32::from(leaves_value) && !matches!(kind, WriteKind::Add(..));
    Reply {
        is_representation: matches!(payload, Payload::Value(_)),
        is_replayed,
        payload,
        etag: ETag::of(leaves_value.then_some(dot)),
        context: Some(asked.tokens.seal_with_seen_fields(&asked.key, &context, seen_fields)),
        acks: Some(Acks { count: acks, n, hinted, sloppy }),
        siblings: has_siblings.then_some(siblings as usize),
        conflicts: 0,
        written: None,
        warning: written.warning.or_else(|| asked.warning.clone()),
        expires_us: if matches!(kind, WriteKind::Put | WriteKind::Delete) { 0 } else { expires_us },
    }
}

/// The answer to a delete that has stored nothing, because its key does not exist.
fn deleted_nothing(asked: &ObjectRequest, read: &ReadAnswer) -> Reply {
    Reply {
        context: Some(asked.tokens.seal_with_seen_fields(&asked.key, &asked.seen(&read.object), &[])),
        acks: Some(Acks { count: read.acks, n: read.n, hinted: 0, sloppy: read.sloppy }),
        warning: asked.warning.clone(),
        ..Reply::default()
    }
}

/// The result of a write of a register that is a line of a transaction.
pub(crate) fn of_line(asked: &ObjectRequest, kind: WriteKind, answer: WriteAnswer) -> Reply {
    reply(asked, kind, Written { answer: registers::written(answer, kind), content: None, warning: None }, &[])
}
