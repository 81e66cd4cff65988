//! `If-Unmodified-Since` on a write (RFC 9110, section 13.1.4).
//!
//! The node reads the key, and turns the date into the condition that the key still has the versions that were read. So
//! no write can come between the comparison and this one.

use std::time::UNIX_EPOCH;

use http::HeaderMap;
use http::header::IF_UNMODIFIED_SINCE;
use rondo_storage::store::Condition;

use crate::problem::Problem;
use crate::request::params::RequestKind;
use crate::routes::kv::get;
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::{ObjectRequest, failed};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// Returns the condition of a write. One by ETags is more exact than a date, so it has precedence.
pub(crate) async fn condition(
    state: &HttpState,
    asked: &mut ObjectRequest,
    headers: &HeaderMap,
    by_etags: Option<Condition>,
    timing: &mut RequestTiming,
) -> Result<Option<Condition>, Problem> {
    let Some(date) = headers.get(IF_UNMODIFIED_SINCE).filter(|_| by_etags.is_none()) else { return Ok(by_etags) };
    let text = String::from_utf8_lossy(date.as_bytes());
    let since = httpdate::parse_http_date(&text).ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let Some(since) = since.filter(|_| headers.get_all(IF_UNMODIFIED_SINCE).iter().count() == 1) else {
        return Err(Problem::parameter(
            "If-Unmodified-Since",
            &text,
            "a single date, such as Sun, 06 Nov 1994 08:49:37 GMT",
        ));
    };
    asked.options.r = asked.options.r.at_least_quorum(asked.bucket.n, asked.options.w);
    // Boxed, so that the future of every other write stays small.
    let read = Box::pin(get::fetch(state, asked, timing)).await;
    let read = read.map_err(|failure| failed(state, failure, asked, RequestKind::Write));
    let object = read.map_err(|problem| Need::Condition.explain(state, asked, problem))?.object;
    let is_modified = object.siblings.iter().any(|version| version.metadata.modified_us / 1_000_000 > since.as_secs());
    Ok(Some(match object.etag(state.service().wall_us(), asked.bucket.conflict) {
        // This never holds. The replica answers, because it recognises a repeated write by its Idempotency-Key.
        _ if is_modified => Condition::AnyOf([].into()),
        Some(etag) => Condition::AnyOf([etag].into()),
        None => Condition::Absent,
    }))
}
