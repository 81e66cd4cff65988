//! The header `Rondo-Restoring`, with which an operator puts keys back.
//!
//! - A linearizable bucket that has lost most copies of some keys refuses other requests, but takes these.
//! - A bucket that has reached its quota takes them too.
//! - A read tells when its key was last written or deleted.
//! - A condition also holds against concurrent writes that have none ([`Service::serialize_writes`](rondo_server::Service::serialize_writes)).
//!   If it misses one during a failover, that write wins ([`Metadata::is_restored`](rondo_storage::versions::Metadata::is_restored)).

use http::request::Parts;
use http::{HeaderName, HeaderValue};
use rondo_api::rfc3339;
use rondo_storage::versions::Object;

use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::routes::kv::objects::header_text;
use crate::state::HttpState;

/// The response header with the time of [`last_write`].
pub(crate) const WRITTEN: HeaderName = HeaderName::from_static("rondo-written");

/// Marks a request that has the header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restoring;

/// Takes the header out of a request, and notes it for [`Client::of`].
pub(crate) fn take(parts: &mut Parts) -> Result<(), Problem> {
    let Some(value) = parts.headers.remove("rondo-restoring").filter(|value| !value.is_empty()) else { return Ok(()) };
    let text = String::from_utf8_lossy(value.as_bytes());
    if rondo_text::boolean(&text).ok_or_else(|| Problem::parameter("Rondo-Restoring", &text, "true, false"))? {
        parts.extensions.insert(Restoring);
    }
    Ok(())
}

/// When a key was last written or deleted. That is unknown once its tombstone has been reaped.
pub(crate) fn last_write(object: &Object) -> HeaderValue {
    let last_us = object.siblings.iter().map(|version| version.metadata.modified_us).max();
    let known_us = last_us.filter(|at_us| *at_us != 0 && !object.is_unwritten_register());
    known_us.map_or(HeaderValue::from_static("unknown"), |at_us| header_text(rfc3339(at_us)))
}

/// Refuses a request on the keys of a bucket that is lost. One that is being converted refuses a restore too.
pub(crate) fn check(state: &HttpState, bucket: &str, client: &Client) -> Result<(), Problem> {
    if state.service().is_converting(bucket) {
        let detail =
            format!("{bucket} accepts requests again once its conversion has ended; the request was not started");
        return Err(Problem::new(Kind::BucketConverting, detail));
    }

    if !state.service().is_lost(bucket) || client.restores(bucket) {
        return Ok(());
    }
    let detail = format!(
        "a recovery discarded a majority or all of the replicas of some keys in {bucket}, so counters could go \
         backwards and held locks could appear free: use `rondo restore` or `rondo bucket accept-loss {bucket}`"
    );
    Err(Problem::new(Kind::BucketLost, detail))
}
