//! The header `Rondo-Cluster`, with which a client makes sure that an address still belongs to its cluster.
//!
//! The client sends the cluster id in hex. The router refuses the request if this node has another id, and otherwise
//! repeats the header in the response.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::problem::{Kind, Problem, excerpt};

/// Earlier releases do not know this header, and refuse a request on a key that carries it. So the check is never
/// silently skipped.
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("rondo-cluster");

/// Removes the header from a request. Returns its value for the response if it names this node's cluster, and a 421 if
/// it names another. `own_id` returns this node's cluster id, if it has one yet.
pub(crate) fn confirm(
    headers: &mut HeaderMap,
    own_id: impl FnOnce() -> Option<u128>,
) -> Result<Option<HeaderValue>, Problem> {
    let Some(value) = headers.remove(CLUSTER) else { return Ok(None) };
    if value.is_empty() {
        return Ok(None);
    }

    let text = String::from_utf8_lossy(value.as_bytes());
    if own_id().is_some_and(|id| u128::from_str_radix(&text, 16) == Ok(id)) {
        return Ok(Some(value));
    }

    let detail = "this node does not belong to the cluster named in the request";
    Err(Problem::new(Kind::OtherCluster, detail).naming("Rondo-Cluster", &excerpt(&text)))
}
