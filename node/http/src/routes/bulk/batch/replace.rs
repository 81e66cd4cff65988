//! A line with `siblings`: all versions of a key, which replace everything that the key had.

mod one_by_one;

use rondo_coordinator::{Bucket, ReadAnswer, WriteAnswer};
use rondo_lines::batch::{Content, Expiry, SIBLINGS_MAX, Version};
use rondo_ring::ClusterVersion;
use rondo_storage::versions::{CausalContext, Citations, Conflict, Dot, ETag};

use super::expired::ExpiredPuts;
use crate::problem::Problem;
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::write::{self, answer_citations, carry_out};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

const _: () = assert!(SIBLINGS_MAX == Bucket::SIBLINGS_MAX as usize);

/// Stores the versions that have not expired. If there is none, the line counts as a put that has expired.
///
/// They replace what a read finds, and what their coordinator has by then. No version replaces another. In a last-writer-wins
/// bucket, the last one counts.
pub(super) async fn replace(
    state: &HttpState,
    mut asked: ObjectRequest,
    versions: Vec<Version>,
    expired_puts: ExpiredPuts,
    timing: &mut RequestTiming,
) -> Result<Reply, Problem> {
    let line = Line::check(state, &asked, &versions)?;
    if line.live.is_empty() {
        // If an earlier attempt has stored any version, it has stored this one.
        asked.idempotency_key = line.name.map(|name| name.of_line(line.longest_lived));
        let last = put(&asked, versions[line.longest_lived].content(asked.value_bytes_max(state))?);
        return expired_puts.answer(state, &asked, last, None, timing).await;
    }
    if asked.bucket.is_linearizable() {
        // Any write replaces all that a register has. A context would be a condition.
        return write::answer(state, line.write(state, &mut asked, 0).await?, timing).await;
    }
    let found = Found::read(state, &mut asked, &line, timing).await?;
    let is_one_write = state.view()?.cluster_version() >= ClusterVersion::EXACT_BATCHES;
    let Stored { dots, context, citations, is_replayed } = match is_one_write {
        true => write_at_once(state, &mut asked, &line, &found, timing).await?,
        false => one_by_one::write(state, &mut asked, &line, &found, timing).await?,
    };
    let token = asked.tokens.seal_with_seen_fields(&asked.key, &context, &citations.0);
    Ok(Reply { etag: ETag::of(dots), context: Some(token), is_replayed, ..Reply::default() })
}

/// What the client is told of its line.
struct Stored {
    /// The versions that a reader gets.
    dots: Vec<Dot>,
    context: CausalContext,
    citations: Citations,
    is_replayed: bool,
}

/// Stores the versions with one write of the store: that of the last one, with the others beside it.
async fn write_at_once(
    state: &HttpState,
    asked: &mut ObjectRequest,
    line: &Line<'_>,
    found: &Found,
    timing: &mut RequestTiming,
) -> Result<Stored, Problem> {
    let last = line.live.len() - 1;
    let mut beside = Vec::with_capacity(last);
    for index in 0..last {
        beside.push(line.write(state, asked, index).await?.into_version(state));
    }
    asked.context = Some(found.replaced());
    let all = line.write(state, asked, last).await?.with_beside(beside.into());
    let written = carry_out(state, all, timing).await?.answer;
    let citations = answer_citations(state, asked, &written);
    let WriteAnswer { dot, context, is_replayed, .. } = written;
    let shown_beside = if asked.bucket.conflict == Conflict::Siblings { last as u64 } else { 0 };
    let dots = (dot.counter.saturating_sub(shown_beside)..=dot.counter).map(|counter| Dot { counter, ..dot }).collect();
    Ok(Stored { dots, context, citations, is_replayed })
}

/// What a quorum has of the key before the line.
struct Found {
    read: ReadAnswer,
    /// The ids of the line's writes, if it has an `Idempotency-Key`.
    ids: Vec<u64>,
}

impl Found {
    async fn read(
        state: &HttpState,
        asked: &mut ObjectRequest,
        line: &Line<'_>,
        timing: &mut RequestTiming,
    ) -> Result<Self, Problem> {
        let mut ids = Vec::new();
        for index in 0..line.live.len() {
            ids.extend(line.write(state, asked, index).await?.name().map(|name| name.id.get()));
        }
        asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, asked.bucket.w);
        let read = get::fetch(state, asked, timing).await;
        let read = read.map_err(|failure| failed(state, failure, asked, RequestKind::Write));
        let read = read.map_err(|problem| Need::Replacement.explain(state, asked, problem))?;
        asked.document.seen_fields = read.citations(line.now_us).0.into();
        Ok(Self { read, ids })
    }

    fn has_earlier_attempt(&self) -> bool {
        let (object, receipts) = (&self.read.object, self.read.object.receipts());
        self.ids.iter().any(|&id| receipts.of(id).is_some() || object.written_as(id).is_some())
    }

    /// What a retry finds is its own first attempt, or was written since. It must replace neither.
    fn replaced(&self) -> CausalContext {
        if self.has_earlier_attempt() { CausalContext::default() } else { self.read.object.seen().into_owned() }
    }
}

/// The versions of a line.
struct Line<'v> {
    /// Those that were alive at `now_us`, each with its place in the line. That names its write, and must stay the same if another
    /// version expires.
    live: Vec<(usize, &'v Version)>,
    /// The place of the expired version that has expired last.
    longest_lived: usize,
    name: Option<IdempotencyKey>,
    now_us: u64,
}

impl<'v> Line<'v> {
    /// Checks all versions before anything is written.
    fn check(state: &HttpState, asked: &ObjectRequest, versions: &'v [Version]) -> Result<Self, Problem> {
        let count_max = usize::from(asked.bucket.max_siblings);
        if versions.len() > count_max {
            let allowed = format!("1 to {count_max} versions (the bucket's max_siblings)");
            return Err(Problem::parameter("siblings", &format!("{} versions", versions.len()), allowed));
        }
        let (now_us, mut name) = (state.service().wall_us(), asked.idempotency_key);
        let (mut live, mut last_expired) = (Vec::new(), (0, 0));
        for (place, version) in versions.iter().enumerate() {
            let Content { value, metadata, expiry } = version.content(asked.value_bytes_max(state))?;
            // One receipt answers for the whole line, so it must tell whether any version differs.
            name = name.map(|name| name.with_detail(name.of(Some(&value), &metadata).fingerprint.get()));
            match expiry {
                Expiry::At(at_us) if expiry.has_passed(now_us) => last_expired = last_expired.max((at_us, place)),
                _ => live.push(expiry.expiration(None, now_us).map(|_| (place, version))?),
            }
        }
        if live.len() > 1 && asked.bucket.is_linearizable() {
            let allowed = "one version, because a linearizable bucket keeps no siblings";
            return Err(Problem::parameter("siblings", &format!("{} versions", live.len()), allowed));
        }
        Ok(Self { live, longest_lived: last_expired.1, name, now_us })
    }

    /// The write of one version. Gives `asked` the name and the TTL of that version.
    async fn write<'a>(
        &self,
        state: &HttpState,
        asked: &'a mut ObjectRequest,
        index: usize,
    ) -> Result<Write<'a>, Problem> {
        let (place, version) = &self.live[index];
        let content = version.content(asked.value_bytes_max(state))?;
        asked.idempotency_key = self.name.map(|name| name.of_line(*place));
        asked.options.ttl = content.expiry.expiration(None, self.now_us)?;
        Write::of_body(state, asked, put(asked, content), None).await
    }
}

fn put(asked: &ObjectRequest, Content { value, mut metadata, .. }: Content) -> Operation {
    if asked.bucket.holds_documents() {
        // The versions come from another kind of bucket. A document keeps only their JSON and their user metadata.
        metadata.content_encoding.clear();
    }
    Operation::Put(value, metadata)
}
