//! The header `Rondo-Min-Version`, with which a client names the lowest cluster version whose guarantees it relies on.
//!
//! The router checks it before any handler runs.

use http::HeaderMap;
use rondo_ring::ClusterVersion;

use crate::problem::Problem;
use crate::state::HttpState;

/// Removes the header from a request, and refuses the request if the cluster has a lower version.
///
/// Earlier releases refuse the header because they do not know it. The error here is of the same kind, so that a client
/// can treat both cases alike.
pub(crate) fn check(state: &HttpState, headers: &mut HeaderMap) -> Result<(), Problem> {
    let Some(value) = headers.remove("rondo-min-version") else { return Ok(()) };
    if value.is_empty() {
        return Ok(());
    }

    let text = String::from_utf8_lossy(value.as_bytes());
    let present = state.view()?.cluster_version();
    if text.parse().is_ok_and(|needed| ClusterVersion(needed) <= present) {
        return Ok(());
    }

    let allowed = format!("a number no higher than the cluster version, {present}");
    Err(Problem::parameter("Rondo-Min-Version", &text, allowed))
}
