//! A linearizable bucket that has lost most copies of some keys refuses requests. The header `Rondo-Restoring` lets an operator
//! put the keys back before clients get at them.

use http::request::Parts;

use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::state::HttpState;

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

/// Refuses a request on the keys of a bucket that is lost.
pub(crate) fn check(state: &HttpState, bucket: &str, client: &Client) -> Result<(), Problem> {
    if !state.service().is_lost(bucket) || client.restores(bucket) {
        return Ok(());
    }
    let detail = format!(
        "a recovery has given up most or all copies of keys in {bucket}, so counters could go back and locks could seem to be \
         free: use `rondo restore`, or `rondo bucket accept-loss {bucket}`"
    );
    Err(Problem::new(Kind::BucketLost, detail))
}
