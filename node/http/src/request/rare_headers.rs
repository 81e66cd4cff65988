//! One pass over the headers of a request, which spares most requests a dozen look-ups.

use std::sync::LazyLock;

use http::{HeaderMap, HeaderName};

static NONE: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);

/// Whether a request has any header beside the usual ones. An unknown header counts as rare, so a new one needs no entry here.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RareHeaders(bool);

impl RareHeaders {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self(!headers.keys().all(is_usual))
    }

    pub(crate) fn are_sent(self) -> bool {
        self.0
    }

    /// The headers in which to look for a rare one. A usual one may be missing there.
    pub(crate) fn among(self, headers: &HeaderMap) -> &HeaderMap {
        if self.0 { headers } else { &NONE }
    }
}

fn is_usual(name: &HeaderName) -> bool {
    matches!(
        name.as_str(),
        "host"
            | "user-agent"
            | "accept"
            | "accept-encoding"
            | "connection"
            | "authorization"
            | "content-length"
            | "content-type"
            | "rondo-r"
            | "rondo-w"
            | "rondo-quorum"
            | "rondo-timeout"
            | "rondo-ttl"
            | "rondo-context"
    )
}
