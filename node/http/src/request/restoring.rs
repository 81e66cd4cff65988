//! The header `Rondo-Restoring`, which marks the requests with which an operator restores keys from a backup.
//!
//! Such a request differs from others in these ways:
//!
//! - A *lost* bucket accepts it. That is a linearizable bucket that has lost most replicas of some keys, and therefore
//!   refuses all other requests ([`check`]).
//! - A bucket that has reached its quota accepts it.
//! - The response to a read says when the key was last written or deleted ([`last_write`]).
//! - The condition of a write also holds against concurrent writes that have no condition
//!   ([`Service::serialize_writes`](rondo_server::Service::serialize_writes)). If the condition misses such a write
//!   during a failover, that write still wins over the restored version
//!   ([`Metadata::is_restored`](rondo_storage::versions::Metadata::is_restored)).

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

/// An extension of the request, which says that it has `Rondo-Restoring: true`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restoring;

/// Removes the header from a request, and adds the extension `Restoring` instead, which [`Client::of`] reads.
pub(crate) fn take(parts: &mut Parts) -> Result<(), Problem> {
    let Some(value) = parts.headers.remove("rondo-restoring") else { return Ok(()) };
    if value.is_empty() {
        return Ok(());
    }

    let text = String::from_utf8_lossy(value.as_bytes());
    let Some(is_restoring) = rondo_text::boolean(&text) else {
        return Err(Problem::parameter("Rondo-Restoring", &text, "true, false"));
    };

    if is_restoring {
        parts.extensions.insert(Restoring);
    }
    Ok(())
}

/// When a key was last written or deleted. That is unknown once its tombstone has been reaped.
pub(crate) fn last_write(object: &Object) -> HeaderValue {
    let last_us = object.siblings.iter().map(|version| version.metadata.modified_us).max();
    // An unwritten register is a linearizable key that only refused or undecided requests have touched.
    match last_us {
        Some(at_us) if at_us != 0 && !object.is_unwritten_register() => header_text(rfc3339(at_us)),
        _ => HeaderValue::from_static("unknown"),
    }
}

/// Refuses a request on the keys of a lost bucket, unless it restores them. A bucket that is being converted to another
/// mode or N refuses every request, even a restore.
pub(crate) fn check(state: &HttpState, bucket: &str, client: &Client) -> Result<(), Problem> {
    if state.service().is_converting(bucket) {
        let detail =
            format!("{bucket} accepts requests again once its conversion has ended; the request was not started");
        return Err(Problem::new(Kind::BucketConverting, detail));
    }

    // `restores` is true if the request has the header, and its client may restore keys in this bucket.
    if !state.service().is_lost(bucket) || client.restores(bucket) {
        return Ok(());
    }
    let detail = format!(
        "a recovery discarded a majority or all of the replicas of some keys in {bucket}, so counters could go \
         backwards and held locks could appear free: use `rondo restore` or `rondo bucket accept-loss {bucket}`"
    );
    Err(Problem::new(Kind::BucketLost, detail))
}
