//! The header `Rondo-Cluster`, with which a client makes sure that an address still belongs to its cluster.

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::problem::{Kind, Problem};

/// Earlier releases refuse a request for a key that has this header, so none of them can ignore it.
pub(crate) const CLUSTER: HeaderName = HeaderName::from_static("rondo-cluster");

/// Takes the header out of a request. Returns it for the response if it names this node's cluster.
pub(crate) fn confirm(
    headers: &mut HeaderMap,
    own: impl FnOnce() -> Option<u128>,
) -> Result<Option<HeaderValue>, Problem> {
    let Some(named) = headers.remove(CLUSTER).filter(|named| !named.is_empty()) else { return Ok(None) };
    let text = String::from_utf8_lossy(named.as_bytes());
    if own().is_some_and(|own| u128::from_str_radix(&text, 16) == Ok(own)) {
        return Ok(Some(named));
    }
    let shown: String = text.chars().take(100).collect();
    Err(Problem::new(Kind::OtherCluster, "this node does not belong to the cluster named in the request")
        .naming("Rondo-Cluster", &shown))
}
