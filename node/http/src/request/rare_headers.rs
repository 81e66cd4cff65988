//! An optimisation that spares most requests a dozen header look-ups.
//!
//! Most requests have only a few *usual* headers, which `is_usual` lists. All others are *rare*. The router makes one
//! pass over a request's headers. If it finds no rare one, it skips the checks that concern them, and other code looks
//! for them in an empty map, which is cheap.

use std::sync::LazyLock;

use http::{HeaderMap, HeaderName};

static NO_HEADERS: LazyLock<HeaderMap> = LazyLock::new(HeaderMap::new);

/// Whether a request has any rare header. An unknown header counts as rare, so a new one needs no entry in this file.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RareHeaders(bool);

impl RareHeaders {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        Self(!headers.keys().all(is_usual))
    }

    pub(crate) fn are_sent(self) -> bool {
        self.0
    }

    /// The map in which to look up a rare header: `headers`, or an empty map if the request has no rare ones. Never
    /// look up a usual header in it.
    pub(crate) fn among(self, headers: &HeaderMap) -> &HeaderMap {
        if self.are_sent() { headers } else { &NO_HEADERS }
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
