//! A line with `siblings`: all versions of a key, which replace everything that the key had.

use http::HeaderValue;
use rondo_coordinator::{Bucket, Outcome};
use rondo_lines::batch::{Content, SIBLINGS_MAX, Version};
use rondo_storage::versions::{CausalContext, Citations, Conflict, ETag, Metadata, Object};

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

/// Stores the versions that have not expired. If there is none, nothing is written.
///
/// Every version is written with the same context, that of a read before the first write. So each one replaces what the
/// key had, and none replaces another. In a last-writer-wins bucket, the last one counts.
pub(super) async fn replace(
    state: &HttpState,
    mut asked: ObjectRequest,
    versions: Vec<Version>,
    timing: &mut RequestTiming,
) -> HandlerResult {
    let now_us = state.service().wall_us();
    let versions = live(state, &asked, versions, now_us)?;
    if versions.is_empty() {
        return Ok(empty());
    }
    asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, asked.bucket.w);
    let read = get::fetch(state, &asked, timing).await;
    let read = read.map_err(|failure| failed(state, failure, &asked, RequestKind::Write))?;
    let name = asked.idempotency_key;
    let mut replaced = replaced_in(&read.object, name.filter(|_| !asked.can_edit()), versions.len());
    let (mut context, mut dots, mut citations) = (replaced.clone(), Vec::new(), Citations::default());
    asked.document.sight = read.citations(now_us).0.into();
    for (index, version) in versions.into_iter().enumerate() {
        let Content { value, mut metadata, expiry } = version.content(asked.value_bytes_max(state))?;
        asked.context = Some(replaced.clone());
        asked.idempotency_key = name.map(|name| name.of_line(index));
        asked.options.ttl = expiry.lifetime(None, now_us)?;
        if asked.bucket.holds_documents() {
            // The versions come from another kind of bucket. A document keeps only their JSON and their user metadata.
            metadata.content_encoding.clear();
        }
        // The versions before this one are stored already.
        let partly = |problem: Problem| if index > 0 { problem.outcome(Outcome::Unknown) } else { problem };
        let write = Write::new(state, &asked, Operation::Put(value, metadata), None).map_err(partly)?;
        let written = carry_out(state, write, timing).await.map_err(partly)?.answer;
        if asked.bucket.conflict != Conflict::Siblings {
            dots.clear();
        }
        // The next versions must not replace this one.
        read.object.withhold(written.dot, &mut replaced);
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

/// The context that replaces all of the object, except what an earlier attempt of the line has written. An owner that lacks
/// such a version would write it again. A merge would then find one of the two attempts replaced, and remove both (V11).
fn replaced_in(object: &Object, name: Option<IdempotencyKey>, count: usize) -> CausalContext {
    let mut replaced = object.seen().into_owned();
    for id in (0..count).filter_map(|index| Some(name?.of_line(index).of(None, &Metadata::default()).get())) {
        let own = object.siblings.iter().filter(|version| Metadata::is_same_request(id, version.metadata.write_id));
        own.for_each(|version| object.withhold(version.dot, &mut replaced));
    }
    replaced
}

/// Checks all versions before the first one is written. Returns those that have not expired.
fn live(
    state: &HttpState,
    asked: &ObjectRequest,
    versions: Vec<Version>,
    now_us: u64,
) -> Result<Vec<Version>, Problem> {
    let count_max = usize::from(asked.bucket.max_siblings);
    if versions.len() > count_max {
        let allowed = format!("1 to {count_max} versions (the bucket's max_siblings)");
        return Err(Problem::parameter("siblings", &format!("{} versions", versions.len()), allowed));
    }
    let mut live = Vec::new();
    for version in versions {
        let Content { expiry, .. } = version.content(asked.value_bytes_max(state))?;
        if !expiry.has_passed(now_us) {
            expiry.lifetime(None, now_us)?;
            live.push(version);
        }
    }
    Ok(live)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use http::HeaderMap;
    use rondo_storage::versions::{ActorId, Dot, Sibling};

    use super::*;

    #[test]
    fn a_repeated_line_replaces_all_but_its_own_versions() {
        let headers = HeaderMap::from_iter([("idempotency-key".parse().unwrap(), HeaderValue::from_static("load"))]);
        let name = IdempotencyKey::read(&headers).unwrap().unwrap();
        let value = Some(Bytes::from_static(b"v"));
        let own = |index| name.of_line(index).of(value.as_ref(), &Metadata::default()).get();
        let dots = [1, 2, 3].map(|counter| Dot { actor: ActorId(7), counter });
        let mut object = Object::default();
        for (dot, write_id) in dots.into_iter().zip([own(0), 5, own(1)]) {
            let metadata = Metadata { write_id, ..Metadata::default() };
            object.update(&CausalContext::default(), Sibling { dot, value: value.clone(), metadata });
        }
        let are_replaced = |name| dots.map(|dot| replaced_in(&object, name, 2).contains(dot));
        assert_eq!(are_replaced(Some(name)), [false, true, false]);
        assert_eq!(are_replaced(None), [true; 3]);
    }
}
