//! The header `Rondo-Min-Version`, with which a client names the lowest cluster version whose guarantees it relies on.

use http::HeaderMap;
use rondo_ring::ClusterVersion;

use crate::problem::Problem;
use crate::state::HttpState;

/// Takes the header out of a request, and refuses the request if the cluster has a lower version. The problem is the one
/// with which earlier releases refuse the unknown header, so a client treats both alike.
pub(crate) fn check(state: &HttpState, headers: &mut HeaderMap) -> Result<(), Problem> {
    let Some(named) = headers.remove("rondo-min-version").filter(|named| !named.is_empty()) else { return Ok(()) };
    let (text, present) = (String::from_utf8_lossy(named.as_bytes()), state.view()?.cluster_version());
    if text.parse().is_ok_and(|needed| ClusterVersion(needed) <= present) {
        return Ok(());
    }
    Err(Problem::parameter(
        "Rondo-Min-Version",
        &text,
        format!("a number no higher than the cluster version, {present}"),
    ))
}
