//! A line with `siblings`: all versions of a key, which replace everything that the key had.

use http::HeaderValue;
use rondo_coordinator::{Bucket, Outcome};
use rondo_lines::batch::{Content, SIBLINGS_MAX, Version};
use rondo_storage::versions::{CausalContext, Citations, Conflict, Dot, ETag};

use super::expired::ExpiredPuts;
use crate::problem::Problem;
use crate::request::params::RequestKind;
use crate::routes::HandlerResult;
use crate::routes::kv::get;
use crate::routes::kv::objects::{CONTEXT, ObjectRequest, SIBLINGS, failed, header_text, quoted};
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::write::{answer_citations, carry_out, empty};
use crate::state::HttpState;
use crate::telemetry::request_id::IdempotencyKey;
use crate::telemetry::request_timing::RequestTiming;

const _: () = assert!(SIBLINGS_MAX == Bucket::SIBLINGS_MAX as usize);

/// Stores the versions that have not expired. If there is none, the line counts as a put that has expired.
///
/// The first version is written with the context of a read, so it replaces what the key had. No version replaces another. In a
/// last-writer-wins bucket, the last one counts.
pub(super) async fn replace(
    state: &HttpState,
    mut asked: ObjectRequest,
    versions: Vec<Version>,
    expired_puts: ExpiredPuts,
    timing: &mut RequestTiming,
) -> HandlerResult {
    let now_us = state.service().wall_us();
    let line = Line { versions: live(state, &asked, &versions, now_us)?, name: asked.idempotency_key, now_us };
    if line.versions.is_empty() {
        asked.idempotency_key = line.name.map(|name| name.of_line(0));
        let first = put(&asked, versions[0].content(asked.value_bytes_max(state))?);
        return expired_puts.answer(state, &asked, first, None, timing).await;
    }
    let mut ids = Vec::new();
    for index in 0..line.versions.len() {
        ids.extend(line.write(state, &mut asked, index)?.name().map(|name| name.id.get()));
    }
    asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, asked.bucket.w);
    let read = get::fetch(state, &asked, timing).await;
    let read = read.map_err(|failure| failed(state, failure, &asked, RequestKind::Write))?;
    let (found, receipts) = (&read.object, read.object.receipts());
    // What a repetition finds is its own first attempt, or was written since. It must replace neither.
    let is_repeated = ids.iter().any(|&id| receipts.of(id).is_some() || found.written_as(id).is_some());
    let mut replaced = if is_repeated { CausalContext::default() } else { found.seen().into_owned() };
    let own: Vec<Dot> = ids.iter().filter_map(|&id| Some(receipts.of(id)?.dot)).collect();
    let is_last = is_repeated && found.siblings.iter().all(|version| own.contains(&version.dot));
    let mut context = if is_last { found.seen().into_owned() } else { CausalContext::default() };
    let (mut dots, mut citations) = (Vec::new(), Citations::default());
    asked.document.sight = read.citations(now_us).0.into();
    for index in 0..line.versions.len() {
        asked.context = Some(replaced.clone());
        // The versions before this one are stored already.
        let partly = |problem: Problem| if index > 0 { problem.outcome(Outcome::Unknown) } else { problem };
        let write = line.write(state, &mut asked, index).map_err(partly)?;
        let mut written = carry_out(state, write, timing).await.map_err(partly)?.answer;
        // An owner may have recognised an attempt that the read has missed. Then this write has replaced nothing that was found.
        if line.name.is_some() && !is_repeated && !asked.can_edit() {
            found.siblings.iter().for_each(|version| found.withhold(version.dot, &mut written.context));
        }
        if line.name.is_some() || asked.bucket.holds_documents() {
            replaced = CausalContext::default();
        }
        if asked.bucket.conflict != Conflict::Siblings {
            dots.clear();
        }
        dots.push(written.dot);
        context.join(&written.context);
        citations = answer_citations(state, &asked, &written).with(&citations.0);
    }
    let mut response = empty();
    let headers = response.headers_mut();
    headers.extend(ETag::of(dots.iter().copied()).map(|etag| quoted(etag.as_str())));
    headers.insert(CONTEXT, header_text(asked.tokens.seal_with_sight(&asked.key, &context, &citations.0)));
    if dots.len() > 1 {
        headers.insert(SIBLINGS, HeaderValue::from(dots.len()));
    }
    Ok(response)
}

/// The versions of a line that were alive at `now_us`.
struct Line<'v> {
    /// Each with its place in the line. That names its write, and must stay the same if another version expires.
    versions: Vec<(usize, &'v Version)>,
    name: Option<IdempotencyKey>,
    now_us: u64,
}

impl Line<'_> {
    /// The write of one version. Gives `asked` the name and the lifetime of that version.
    fn write<'a>(&self, state: &HttpState, asked: &'a mut ObjectRequest, index: usize) -> Result<Write<'a>, Problem> {
        let (place, version) = &self.versions[index];
        let content = version.content(asked.value_bytes_max(state))?;
        asked.idempotency_key = self.name.map(|name| name.of_line(*place));
        asked.options.ttl = content.expiry.lifetime(None, self.now_us)?;
        Write::new(state, asked, put(asked, content), None)
    }
}

fn put(asked: &ObjectRequest, Content { value, mut metadata, .. }: Content) -> Operation {
    if asked.bucket.holds_documents() {
        // The versions come from another kind of bucket. A document keeps only their JSON and their user metadata.
        metadata.content_encoding.clear();
    }
    Operation::Put(value, metadata)
}

/// Checks all versions before the first one is written. Returns those that have not expired, with their places.
fn live<'v>(
    state: &HttpState,
    asked: &ObjectRequest,
    versions: &'v [Version],
    now_us: u64,
) -> Result<Vec<(usize, &'v Version)>, Problem> {
    let count_max = usize::from(asked.bucket.max_siblings);
    if versions.len() > count_max {
        let allowed = format!("1 to {count_max} versions (the bucket's max_siblings)");
        return Err(Problem::parameter("siblings", &format!("{} versions", versions.len()), allowed));
    }
    let mut live = Vec::new();
    for (place, version) in versions.iter().enumerate() {
        let Content { expiry, .. } = version.content(asked.value_bytes_max(state))?;
        if !expiry.has_passed(now_us) {
            expiry.lifetime(None, now_us)?;
            live.push((place, version));
        }
    }
    if live.len() > 1 && asked.bucket.is_linearizable() {
        let allowed = "one version, because a linearizable bucket keeps no siblings";
        return Err(Problem::parameter("siblings", &format!("{} versions", live.len()), allowed));
    }
    Ok(live)
}
