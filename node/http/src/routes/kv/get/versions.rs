//! Chooses what a read returns from the versions that the coordinator has found. There is no I/O here.
//!
//! | live versions | result |
//! |---|---|
//! | none | a 404 |
//! | one | its value, unless the client asks for a list |
//! | several | a 409 that lists them, unless the client accepts a list or names one of them |
//!
//! `present` does this for a GET. `only_version` is for requests that need exactly one value, such as a renewal.
//!
//! A version is *live* if it is neither deleted nor expired. An ETag is made from the `name`s of one or more versions,
//! and `ETag::of` returns `None` if there are none. A name is the dot with which the version was first written.
//!
//! Every result has a *token*, the string in `Rondo-Context`, which the client sends with its next write.
//! `seal_with_seen_fields` encodes it from two parts. The first is a causal context, which says what that write
//! replaces. Usually it is `request.seen`, all that the client has seen after this read. The second is an attachment:
//!
//! | the key holds | attachment | made by |
//! |---|---|---|
//! | a plain value | *citations*: the records of recent writes | `token_for` |
//! | an expired document | the expiry time that the client has seen | `token_for` |
//! | a live document | the fields that the client has seen | `context_of`, or the caller of `present` |
//!
//! The next write stores the citations, so that a late retry of a write that it has replaced does not bring the old
//! value back (V14).

use http::HeaderValue;
use rondo_coordinator::ReadAnswer;
use rondo_storage::store::Condition;
use rondo_storage::versions::{CausalContext, Dot, ETag, Object, Sibling};
use rondo_text::counted;
use smallvec::SmallVec;

use crate::problem::{Kind, Problem};
use crate::request::content_negotiation::{ListFormat, ResponseFormat};
use crate::request::read_conditions::ReadConditions;
use crate::routes::kv::multipart::{self, Multipart};
use crate::routes::kv::objects::{self, CONTEXT, DELETED, ObjectRequest, SIBLINGS};
use crate::routes::kv::reply::{Acks, Payload, Reply};
use crate::routes::kv::{documents, siblings};
use crate::state::HttpState;

/// The most versions that the error for an unknown version names.
const NAMED_VERSIONS_MAX: usize = 10;

/// Returns the only version of a key. If there is none or more than one, returns the error that a GET would get.
pub(crate) fn only_version<'a>(
    request: &ObjectRequest,
    read: &'a ReadAnswer,
    now_us: u64,
) -> Result<&'a Sibling, Problem> {
    // `shown` yields the live versions. With last writer wins, it yields at most the winner.
    let live: SmallVec<&Sibling, 4> = read.object.shown(now_us, request.bucket.conflict).collect();
    let etag = ETag::of(live.iter().map(|sibling| sibling.name()));

    match (live.as_slice(), etag) {
        ([only], _) => Ok(only),
        (several, Some(etag)) => Err(conflict(&etag, token_for_all(request, read, now_us), several, read)),
        (_, None) => Err(not_found(request, read, now_us)),
    }
}

/// Builds the reply in the format that the client has asked for, and applies the client's conditions.
///
/// For a document, the token in the reply lacks the fields that were seen. The caller replaces it with a complete one.
pub(super) fn present(
    request: &ObjectRequest,
    read: &ReadAnswer,
    now_us: u64,
    format: &ResponseFormat,
    conditions: &ReadConditions,
) -> Result<Reply, Problem> {
    let live: SmallVec<&Sibling, 4> = read.object.shown(now_us, request.bucket.conflict).collect();
    let Some(etag) = ETag::of(live.iter().map(|sibling| sibling.name())) else {
        return Err(not_found(request, read, now_us));
    };

    // `Value` asks for the raw value. Its argument is the list format that the client accepts for siblings, if any.
    let (etag, payload, token) = match (format, live.as_slice()) {
        // The client has named one version.
        (ResponseFormat::Version(wanted), all) => {
            let Some(version) = find_version(wanted, all) else {
                // The error has an empty context, so a write with it replaces no version.
                let nothing_seen = objects::header_text(token_for(request, read, &CausalContext::default(), now_us));
                return Err(no_such_version(wanted, all, read).header(CONTEXT, nothing_seen));
            };

            // If there are siblings, the client sees only this one, so its next write must not replace the others.
            let context = if all.len() == 1 { request.seen(&read.object).into_owned() } else { covering(version.dot) };
            let payload = value_payload(version, wanted, conditions);
            (wanted.clone(), payload, token_for(request, read, &context, now_us))
        }
        // The usual case: the client wants the value, and there is only one.
        (ResponseFormat::Value(_), [only]) => {
            let payload = value_payload(only, &etag, conditions);
            (etag, payload, token_for_all(request, read, now_us))
        }
        // There are siblings, and the client does not accept a list.
        (ResponseFormat::Value(None), several) => {
            return Err(conflict(&etag, token_for_all(request, read, now_us), several, read));
        }
        // The client always wants a list, or accepts one if there are siblings.
        (ResponseFormat::List(list_format) | ResponseFormat::Value(Some(list_format)), all) => {
            let token = token_for_all(request, read, now_us);
            // `knows` is true if the ETag is in `If-None-Match`, which makes the response a 304.
            let payload = if conditions.knows(etag.as_str()) {
                Payload::Unchanged(None)
            } else {
                list_payload(*list_format, &etag, &token, all)
            };
            (etag, payload, token)
        }
    };

    // `If-Match` comes last, because a read that fails anyway ignores its conditions (RFC 9110, section 13.2.1).
    if let Some(condition) = &conditions.if_match {
        let holds = match (condition, format) {
            // If the client has named one version, the condition is about that version's ETag, not the whole key's.
            (Condition::AnyOf(etags), ResponseFormat::Version(_)) => etags.contains(&etag),
            _ => condition.holds(&read.object, now_us, request.bucket.conflict),
        };
        if !holds {
            let seen = request.seen(&read.object);
            return Err(objects::condition_failed(Some(&etag), &seen, &read.citations(now_us), request));
        }
    }

    Ok(Reply {
        payload,
        etag: Some(etag),
        context: Some(token),
        acks: Some(Acks { count: read.acks, n: read.n, hinted: 0, sloppy: read.sloppy }),
        siblings: if live.len() > 1 { Some(live.len()) } else { None },
        ..Reply::default()
    })
}

/// A version's value, or a 304 if the client has it already.
#[inline]
fn value_payload(version: &Sibling, etag: &ETag, conditions: &ReadConditions) -> Payload {
    if conditions.knows(etag.as_str()) {
        Payload::Unchanged(Some(version.clone()))
    } else {
        Payload::Value(version.clone())
    }
}

fn list_payload(format: ListFormat, etag: &ETag, token: &str, live: &[&Sibling]) -> Payload {
    match format {
        ListFormat::Json => Payload::List(HeaderValue::from_static(siblings::LIST_TYPE), siblings::list(token, live)),
        ListFormat::Multipart => {
            let Multipart { content_type, body } = multipart::list(etag, live);
            Payload::List(objects::header_text(content_type), body)
        }
    }
}

fn find_version<'a>(wanted: &ETag, live: &[&'a Sibling]) -> Option<&'a Sibling> {
    live.iter().copied().find(|sibling| ETag::of([sibling.name()]).as_ref() == Some(wanted))
}

/// The complete token that a GET of all versions returns, for the lines of a dump. Unlike `token_for_all`, it records
/// the fields of a document, for which it has to go through all of them.
pub(crate) fn context_of(state: &HttpState, request: &ObjectRequest, read: &ReadAnswer, now_us: u64) -> String {
    let seen = request.seen(&read.object);
    if !read.object.is_document() {
        return token_for(request, read, &seen, now_us);
    }

    // The format of this record depends on the cluster version.
    let seen_fields = read.object.seen_fields_at(documents::seen_fields_version(state), &seen);
    request.tokens.seal_with_seen_fields(&request.key, &seen, &seen_fields)
}

/// `token_for` with the usual context, that of a client that has seen all versions of this read.
#[inline]
fn token_for_all(request: &ObjectRequest, read: &ReadAnswer, now_us: u64) -> String {
    token_for(request, read, &request.seen(&read.object), now_us)
}

/// Encodes `context` as a token. The attachment is this read's citations or, for the 404 of an expired document, the
/// expiry time that the client has seen.
fn token_for(request: &ObjectRequest, read: &ReadAnswer, context: &CausalContext, now_us: u64) -> String {
    let attachment = read.object.seen_fields_of_expiry(now_us).unwrap_or_else(|| read.citations(now_us).0.into());
    request.tokens.seal_with_seen_fields(&request.key, context, &attachment)
}

/// The context for one of several versions. A write with it replaces this version and none of the others.
fn covering(version: Dot) -> CausalContext {
    let mut context = CausalContext::default();
    context.insert(version);
    context
}

/// A 404 for a key without a value.
///
/// It has a context, which is empty if nothing is stored. Unlike a write without a context, a write with this one does
/// not replace what another client has written since the read.
fn not_found(request: &ObjectRequest, read: &ReadAnswer, now_us: u64) -> Problem {
    // A register can have a row without ever having had a value.
    let has_nothing_stored = *read.object == Object::default() || read.object.is_unwritten_register();
    let problem = if has_nothing_stored {
        Problem::new(Kind::NoSuchKey, "the key was never written, or its tombstone has been reaped")
    } else {
        let problem = Problem::new(Kind::Deleted, "the value was deleted or has expired");
        problem.header(DELETED, HeaderValue::from_static("true"))
    };

    let token = token_for_all(request, read, now_us);
    add_acks(problem, read).header(CONTEXT, objects::header_text(token))
}

/// The error for a client that has named a version which the key does not have. It lists the versions that exist.
fn no_such_version(wanted: &ETag, live: &[&Sibling], read: &ReadAnswer) -> Problem {
    let names: Vec<String> = live.iter().take(NAMED_VERSIONS_MAX).map(|sibling| siblings::etag(sibling)).collect();
    let more = if live.len() > NAMED_VERSIONS_MAX { ", …" } else { "" };
    let allowed = format!("{}{more}", names.join(", "));

    let detail = format!("{wanted} is not among the {} of this key", counted(live.len(), "version", "versions"));
    let problem = Problem::new(Kind::NoSuchVersion, detail).naming("sibling", wanted.as_str()).allowing(allowed);
    add_acks(problem, read)
}

/// A 409 with all siblings. It is an error so that a script which does not expect siblings stops, instead of using one
/// of them at random.
fn conflict(etag: &ETag, token: String, live: &[&Sibling], read: &ReadAnswer) -> Problem {
    let members = siblings::list_members(&token, live);
    let detail =
        format!("{} versions were written concurrently; to resolve them, PUT one value with this context", live.len());
    let problem = Problem::new(Kind::Siblings, detail).raw_members(members);

    let (etag_name, etag_value) = objects::etag_header(etag.as_str());
    add_acks(problem, read)
        .header(etag_name, etag_value)
        .header(SIBLINGS, HeaderValue::from(live.len()))
        .header(CONTEXT, objects::header_text(token))
}

/// Adds `Rondo-Acks` and `Rondo-Quorum` to an error about what a read has found.
pub(super) fn add_acks(problem: Problem, read: &ReadAnswer) -> Problem {
    let acks = objects::acks(read.acks, read.n);
    problem.header(objects::ACKS, acks).header(objects::QUORUM, objects::quorum_kind_header(read.sloppy))
}
