//! Runs a put line of a batch that has `siblings`: a list of versions that replace everything that the key holds. This
//! is how a key with siblings is loaded from a dump.
//!
//! For example, the key holds `x`, and the line has the versions `a` and `b`. [`replace`] then:
//!
//! 1. Checks the versions, and leaves out those that have expired.
//! 2. Reads the key from a majority, which gives a context that covers `x`.
//! 3. Writes `a` and `b` with that context. They replace `x` but not each other, so they become siblings.
//!
//! A linearizable bucket takes only one version, and needs no read.
//!
//! Normally a single write stores all versions (`write_at_once`). Before cluster version `EXACT_BATCHES` (release
//! 0.4.0), `one_by_one` sends a write for each.
//!
//! A retry must not undo later writes:
//!
//! 1. The line stores `a` and `b`, and its response is lost.
//! 2. Another client writes `c`.
//! 3. The batch is retried. Its read covers `c`, so a write with that context would replace `c`.
//!
//! To prevent this, each version gets a *write id*, if the batch has an `Idempotency-Key`. A retry looks for its ids in
//! what it reads, and writes with an empty context if it finds one. The ids are derived like this:
//!
//! ```text
//! the batch's key + the line's number       -> the line's key, with which `request` arrives
//! the line's key + the version's position   -> the version's key
//! the version's key + its content           -> its write id
//! ```

mod one_by_one;

use rondo_coordinator::{Bucket, ReadAnswer, WriteAnswer};
use rondo_lines::batch::{Content, Expiry, SIBLINGS_MAX, Version};
use rondo_ring::ClusterVersion;
use rondo_storage::versions::{CausalContext, Citations, Conflict, Dot, ETag};

use super::expired::ExpiredPuts;
use crate::problem::Problem;
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::majority::MajorityReason;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::write::{self, answer_citations, carry_out};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

const _: () = assert!(SIBLINGS_MAX == Bucket::SIBLINGS_MAX as usize);

/// Stores the versions that have not expired, in place of all that the key holds.
///
/// They replace what the read finds, and also what the replica that first stores them has at that time. In a
/// last-writer-wins bucket, the last version in the line wins.
///
/// If all versions have expired, nothing is stored. The line then succeeds only if the key has no value, or if it is
/// the retry of an attempt that was stored in time.
pub(super) async fn replace(
    state: &HttpState,
    mut request: ObjectRequest,
    versions: Vec<Version>,
    expired_puts: ExpiredPuts,
    timing: &mut RequestTiming,
) -> Result<Reply, Problem> {
    let line = SiblingsLine::check(state, &request, &versions)?;

    if line.live.is_empty() {
        // Rare: all versions have expired, so the only question is whether this is the retry of an attempt that was
        // stored in time. `expired_puts` asks a replica that about one put, here without a condition (`None`). Ask
        // about the version that expired last: if an earlier attempt stored any version, it stored this one.
        //
        // Despite its name, `of_line` derives the key of a version here, from its position.
        request.idempotency_key = line.idempotency_key.map(|key| key.of_line(line.last_expired));
        let content = versions[line.last_expired].content(request.value_bytes_max(state))?;
        let expired_put = put(&request, content);
        return expired_puts.answer(state, &request, expired_put, None, timing).await;
    }

    // Any write replaces all that a linearizable key holds, and a context would make it conditional. `check` has made
    // sure that there is only one live version.
    if request.bucket.is_linearizable() {
        let only_version = line.prepare_write(state, &mut request, 0).await?;
        return write::answer(state, only_version, timing).await;
    }

    let existing = ExistingObject::read(state, &mut request, &line, timing).await?;
    let can_write_at_once = state.view()?.cluster_version() >= ClusterVersion::EXACT_BATCHES;
    let StoredVersions { dots, context, citations, is_replayed } = if can_write_at_once {
        write_at_once(state, &mut request, &line, &existing, timing).await?
    } else {
        one_by_one::write(state, &mut request, &line, &existing, timing).await?
    };

    // Encodes the context and its citations as the token that the client gets.
    let sealed_context = request.tokens.seal_with_seen_fields(&request.key, &context, &citations.0);
    Ok(Reply { etag: ETag::of(dots), context: Some(sealed_context), is_replayed, ..Reply::default() })
}

/// What the line has stored. The ETag and the context of its result are made from this.
struct StoredVersions {
    /// The dots of the versions that a reader gets.
    dots: Vec<Dot>,
    context: CausalContext,
    /// A *receipt* is a key's record of a write's id, which outlasts the version. *Citations* are receipts that travel
    /// with a context. The client's next write stores them, so that its replicas recognise a late retry of a version
    /// that it has replaced.
    citations: Citations,
    /// Whether the replica has recognised a retry, and returned the result of the earlier attempt.
    is_replayed: bool,
}

/// Stores all versions atomically. It writes the last version, and attaches the others to that write.
async fn write_at_once(
    state: &HttpState,
    request: &mut ObjectRequest,
    line: &SiblingsLine<'_>,
    existing: &ExistingObject,
    timing: &mut RequestTiming,
) -> Result<StoredVersions, Problem> {
    let last = line.live.len() - 1;
    let mut others = Vec::with_capacity(last);
    for index in 0..last {
        let version = line.prepare_write(state, request, index).await?.into_version(state);
        others.push(version);
    }

    request.context = Some(existing.context_to_replace());
    let write_of_all = line.prepare_write(state, request, last).await?.with_further_versions(others.into());
    let written = carry_out(state, write_of_all, timing).await?.answer;

    let citations = answer_citations(state, request, &written);
    let WriteAnswer { dot, context, is_replayed, .. } = written;

    // The reply has only the last version's dot, but the dots are consecutive: three versions that end with counter 7
    // have 5, 6 and 7. The ETag must cover what a reader gets, which is all of them only if the bucket shows siblings.
    let others_shown = if request.bucket.conflict == Conflict::Siblings { last as u64 } else { 0 };
    let first_counter = dot.counter.saturating_sub(others_shown);
    let dots = (first_counter..=dot.counter).map(|counter| Dot { counter, ..dot }).collect();
    Ok(StoredVersions { dots, context, citations, is_replayed })
}

/// What a majority of the replicas hold for the key before the line is written.
struct ExistingObject {
    read: ReadAnswer,
    /// The ids of the line's writes, by which an earlier attempt is recognised. Empty without an `Idempotency-Key`.
    write_ids: Vec<u64>,
}

impl ExistingObject {
    /// Reads the key. Changes `request`: raises its R to a majority, and gives it the citations for the writes.
    async fn read(
        state: &HttpState,
        request: &mut ObjectRequest,
        line: &SiblingsLine<'_>,
        timing: &mut RequestTiming,
    ) -> Result<Self, Problem> {
        let mut write_ids = Vec::new();
        for index in 0..line.live.len() {
            // The write is built only to learn its id. `name` is `None` without an `Idempotency-Key`.
            if let Some(name) = line.prepare_write(state, request, index).await?.name() {
                write_ids.push(name.id.get());
            }
        }

        request.options.r = request.options.r.at_least_quorum(request.bucket.n, request.bucket.w);
        let get::Fetched { read, .. } = get::fetch(state, request, timing).await.map_err(|failure| {
            let problem = failed(state, failure, request, RequestKind::Write);
            // If no majority could be reached, the error says that it is the replacement that needs one.
            MajorityReason::Replacement.explain(state, request, problem)
        })?;

        // The line's writes cite the receipts that the read has found, so that a late retry of a replaced version is
        // recognised and does not bring it back. Despite its name, `document.seen_fields` is the field for citations if
        // the key is not a document.
        request.document.seen_fields = read.citations(line.now_us).0.into();
        Ok(Self { read, write_ids })
    }

    /// Whether an earlier attempt at this line has stored any of its versions.
    fn has_earlier_attempt(&self) -> bool {
        let object = &self.read.object;
        let receipts = object.receipts();
        // An attempt shows as a receipt, which remains after its version is replaced, or as a current version with its
        // write id.
        self.write_ids.iter().any(|&id| receipts.of(id).is_some() || object.written_as(id).is_some())
    }

    /// The context with which the line is written, which decides what it replaces.
    fn context_to_replace(&self) -> CausalContext {
        // What a retry finds is either its own first attempt, or was written since. It must replace neither.
        if self.has_earlier_attempt() {
            return CausalContext::default();
        }
        // This context covers every version that the read has found.
        self.read.object.seen().into_owned()
    }
}

/// A line whose versions have been checked.
struct SiblingsLine<'v> {
    /// The versions that had not expired at `now_us`.
    live: Vec<LiveVersion<'v>>,
    /// Among the expired versions, the position of the one that expired last.
    last_expired: usize,
    /// The line's idempotency key, combined with the content of all its versions. That of each version is derived from
    /// it.
    idempotency_key: Option<IdempotencyKey>,
    now_us: u64,
}

struct LiveVersion<'v> {
    /// The version's index in `siblings`, counting expired versions too. The id of its write is derived from this, and
    /// must stay the same if another version expires before a retry.
    position: usize,
    version: &'v Version,
}

impl<'v> SiblingsLine<'v> {
    /// Checks all versions before anything is written.
    fn check(state: &HttpState, request: &ObjectRequest, versions: &'v [Version]) -> Result<Self, Problem> {
        let count_max = usize::from(request.bucket.max_siblings);
        if versions.len() > count_max {
            let allowed = format!("1 to {count_max} versions (the bucket's max_siblings)");
            return Err(Problem::parameter("siblings", &format!("{} versions", versions.len()), allowed));
        }

        let now_us = state.service().wall_us();
        let mut idempotency_key = request.idempotency_key;
        let mut live = Vec::new();
        let mut last_expired = 0;
        let mut last_expired_us = 0;

        for (position, version) in versions.iter().enumerate() {
            let Content { value, metadata, expiry } = version.content(request.value_bytes_max(state))?;

            // Mix a hash of each version's content into the idempotency key, so that a retry in which any version
            // differs is noticed. `with_detail` changes only the fingerprint that receipts store, and not the write
            // ids.
            if let Some(key) = idempotency_key {
                let fingerprint = key.write_name_for(Some(&value), &metadata).fingerprint;
                idempotency_key = Some(key.with_detail(fingerprint.get()));
            }

            match expiry {
                Expiry::At(at_us) if expiry.has_passed(now_us) => {
                    if at_us >= last_expired_us {
                        last_expired = position;
                        last_expired_us = at_us;
                    }
                }
                _ => {
                    // Only checks the expiry time. `prepare_write` computes the TTL again.
                    expiry.expiration(None, now_us)?;
                    live.push(LiveVersion { position, version });
                }
            }
        }

        if live.len() > 1 && request.bucket.is_linearizable() {
            let allowed = "one version, because a linearizable bucket keeps no siblings";
            return Err(Problem::parameter("siblings", &format!("{} versions", live.len()), allowed));
        }
        Ok(Self { live, last_expired, idempotency_key, now_us })
    }

    /// Builds the write of `self.live[index]`, without sending it. Overwrites the idempotency key and the TTL in
    /// `request` with those of that version.
    async fn prepare_write<'a>(
        &self,
        state: &HttpState,
        request: &'a mut ObjectRequest,
        index: usize,
    ) -> Result<Write<'a>, Problem> {
        let LiveVersion { position, version } = self.live[index];
        let content = version.content(request.value_bytes_max(state))?;

        request.idempotency_key = self.idempotency_key.map(|key| key.of_line(position));
        request.options.ttl = content.expiry.expiration(None, self.now_us)?;
        // `None`: the write has no condition.
        Write::of_body(state, request, put(request, content), None).await
    }
}

/// The operation that stores one version.
fn put(request: &ObjectRequest, Content { value, mut metadata, .. }: Content) -> Operation {
    if request.bucket.holds_documents() {
        // A document has no siblings, so these versions were dumped from another kind of bucket. A document keeps only
        // their JSON and their user metadata.
        metadata.content_encoding.clear();
    }
    Operation::Put(value, metadata)
}
