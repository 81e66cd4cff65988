//! Decides whether a read of a missing key returns an ETag.
//!
//! A missing key has the special ETag [`ABSENT_ETAG`]. A program that reads a key and sends the ETag back with its
//! write then has a conditional write whether or not the key existed. The read lines of batches and transactions return
//! this ETag, except to clients up to release 0.4, which take any ETag as proof that there is a value.

use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, USER_AGENT};
use rondo_api::ABSENT_ETAG;
use rondo_ring::Compatibility;

use crate::problem::{Kind, Problem};
use crate::routes::kv::objects::etag_header;
use crate::state::HttpState;

/// How the `User-Agent` of the Rust library and the command line begins in the releases up to 0.4.
const EARLIER_AGENTS: [&str; 4] = ["rondo/0.1.", "rondo/0.2.", "rondo/0.3.", "rondo/0.4."];

/// Whether a line that reads a missing key returns [`ABSENT_ETAG`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum AbsentETag {
    Sent,
    Omitted,
}

impl AbsentETag {
    pub(crate) fn of(state: &HttpState, headers: &HeaderMap) -> Self {
        // A cluster can be set to give the API results of release 0.4.0, in which a missing key has no ETag.
        let is_current = state.service().compatibility() == Some(Compatibility::Current);
        if is_current && !is_earlier_library(headers) { Self::Sent } else { Self::Omitted }
    }

    /// Adds the ETag to the error of a read that has found no value. Returns any other error unchanged.
    pub(crate) fn add_to(self, problem: Problem) -> Problem {
        let is_missing = matches!(problem.kind(), Kind::NoSuchKey | Kind::Deleted);
        if !is_missing || matches!(self, Self::Omitted) {
            return problem;
        }

        let (name, value) = etag_header(ABSENT_ETAG);
        problem.header(name, value)
    }
}

/// Whether the request comes from one of our own clients of release 0.4 or earlier.
fn is_earlier_library(headers: &HeaderMap) -> bool {
    if let Some(agent) = headers.get(USER_AGENT) {
        return EARLIER_AGENTS.iter().any(|known| agent.as_bytes().starts_with(known.as_bytes()));
    }

    // The Python library up to 0.4.0 can only be recognised by sending neither `User-Agent` nor `Accept`.
    if headers.contains_key(ACCEPT) {
        return false;
    }

    // Python's own `http.client` sends neither header too, but it sends `Accept-Encoding: identity`. Any other encoding
    // may have been added by a proxy in front of our library.
    headers.get(ACCEPT_ENCODING).is_none_or(|encoding| encoding != "identity")
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

    #[test]
    fn the_released_python_library_is_recognised_behind_a_proxy() {
        let with = |name, value| is_earlier_library(&HeaderMap::from_iter([(name, HeaderValue::from_static(value))]));
        assert!(is_earlier_library(&HeaderMap::new()));
        assert!(with(ACCEPT_ENCODING, "gzip"));
        assert!(!with(ACCEPT_ENCODING, "identity"));
        assert!(!with(USER_AGENT, "curl/8.5.0"));
    }
}
