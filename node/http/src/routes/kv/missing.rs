//! The ETag of a missing key. A program that sends back the ETag of its read then has a condition in every case.

use http::HeaderMap;
use http::header::{ACCEPT, ACCEPT_ENCODING, USER_AGENT};
use rondo_api::ABSENT_ETAG;
use rondo_ring::Compatibility;

use crate::problem::{Kind, Problem};
use crate::routes::kv::objects::quoted;
use crate::state::HttpState;

/// The Rust library and the command line of the releases that take any ETag as proof of a value.
const EARLIER_AGENTS: [&str; 4] = ["rondo/0.1.", "rondo/0.2.", "rondo/0.3.", "rondo/0.4."];

/// Whether a line that reads a missing key returns [`ABSENT_ETAG`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum AbsentETag {
    Sent,
    Omitted,
}

impl AbsentETag {
    pub(crate) fn of(state: &HttpState, headers: &HeaderMap) -> Self {
        let is_current = state.service().compatibility() == Some(Compatibility::Current);
        if is_current && !is_earlier_library(headers) { Self::Sent } else { Self::Omitted }
    }

    /// Adds the ETag to the problem of a read, if that has found no value.
    pub(crate) fn add_to(self, problem: Problem) -> Problem {
        let (Self::Sent, Kind::NoSuchKey | Kind::Deleted) = (self, problem.kind()) else { return problem };
        let (name, value) = quoted(ABSENT_ETAG);
        problem.header(name, value)
    }
}

/// The Python library up to 0.4.0 sends neither `User-Agent` nor `Accept`. The same goes for Python's `http.client`, but that
/// sends `Accept-Encoding: identity`. Any other encoding may have been added by a proxy.
fn is_earlier_library(headers: &HeaderMap) -> bool {
    match headers.get(USER_AGENT) {
        Some(agent) => EARLIER_AGENTS.iter().any(|known| agent.as_bytes().starts_with(known.as_bytes())),
        None if headers.contains_key(ACCEPT) => false,
        None => headers.get(ACCEPT_ENCODING).is_none_or(|encoding| encoding != "identity"),
    }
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
