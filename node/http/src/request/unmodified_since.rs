//! `If-Unmodified-Since` on a write (RFC 9110, section 13.1.4).
//!
//! Replicas evaluate no conditions on dates. So the handler of a write first reads the key and compares the date
//! itself. It then makes the write conditional on the versions that it has read, so that no other write can come
//! between the comparison and this write.

use std::time::{Duration, UNIX_EPOCH};

use http::header::IF_UNMODIFIED_SINCE;
use http::{HeaderMap, HeaderValue};
use rondo_storage::store::Condition;

use crate::problem::Problem;
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::majority::MajorityReason;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Returns the condition of a write. `by_etags` is its condition from `If-Match` or `If-None-Match`.
pub(crate) async fn condition(
    state: &HttpState,
    request: &mut ObjectRequest,
    headers: &HeaderMap,
    by_etags: Option<Condition>,
    timing: &mut RequestTiming,
) -> Result<Option<Condition>, Problem> {
    // ETags are more exact than a date, so they take precedence.
    if by_etags.is_some() {
        return Ok(by_etags);
    }
    let Some(date) = headers.get(IF_UNMODIFIED_SINCE) else { return Ok(None) };
    let since_s = parse_date(date, headers)?.as_secs();

    // The read must see earlier writes, so it asks at least a majority.
    request.options.r = request.options.r.at_least_quorum(request.bucket.n, request.options.w);
    // Boxed, so that the future of every other write stays small.
    let get::Fetched { read, began_us } = match Box::pin(get::fetch(state, request, timing)).await {
        Ok(fetched) => fetched,
        Err(failure) => {
            let problem = failed(state, failure, request, RequestKind::Write);
            // If no majority could be reached, the error says that it is the condition that needs one.
            return Err(MajorityReason::Condition.explain(state, request, problem));
        }
    };

    let is_modified = read.object.siblings.iter().any(|version| version.metadata.modified_us / 1_000_000 > since_s);
    let current_etag = read.object.etag(began_us, request.bucket.conflict);

    // If the key was modified, the write is not refused here, but gets a condition that never holds (an empty list of
    // ETags). It may be the retry of a write that has succeeded, and only the replica can recognise that, by its
    // `Idempotency-Key`.
    if is_modified {
        return Ok(Some(Condition::AnyOf([].into())));
    }

    match current_etag {
        Some(etag) => Ok(Some(Condition::AnyOf([etag].into()))),
        None => Ok(Some(Condition::Absent)),
    }
}

/// Parses the header's value as a time since 1970. Refuses the header if it is repeated in `headers`.
fn parse_date(date: &HeaderValue, headers: &HeaderMap) -> Result<Duration, Problem> {
    let text = String::from_utf8_lossy(date.as_bytes());
    let is_single = headers.get_all(IF_UNMODIFIED_SINCE).iter().count() == 1;

    if is_single
        && let Ok(time) = httpdate::parse_http_date(&text)
        && let Ok(since_epoch) = time.duration_since(UNIX_EPOCH)
    {
        return Ok(since_epoch);
    }
    Err(Problem::parameter("If-Unmodified-Since", &text, "a single date, such as Sun, 06 Nov 1994 08:49:37 GMT"))
}
