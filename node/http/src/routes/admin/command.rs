//! What all requests that change the members have in common: `?plan=true`, a JSON body, and a sender.

use std::sync::Arc;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue};
use rondo_server::SpaceCheck;
use serde::de::DeserializeOwned;

use crate::auth::audit::AuditedRequest;
use crate::connection::unread_body::RequestBody;
use crate::problem::Problem;
use crate::request::json_body;
use crate::request::params::title;
use crate::request::query::{Query, SupportedParams};
use crate::state::HttpState;

const PARAMS: SupportedParams = SupportedParams { values: &[], flags: &["plan"] };
/// The flag that starts a move although its data does not fit.
pub(super) const IGNORE_SPACE: &str = "ignore_space";
const MOVE_PARAMS: SupportedParams = SupportedParams { values: &[], flags: &["plan", IGNORE_SPACE] };
/// The header that names who requests a change.
const BY: HeaderName = HeaderName::from_static("rondo-by");
/// Maximum length of `Rondo-By`, in characters.
const BY_CHARS_MAX: usize = 100;

/// A request to change the members.
pub(super) struct Command<B> {
    pub(super) body: B,
    /// Whether the request only asks what would happen.
    pub(super) is_plan: bool,
    /// Who sent the request, for the event history.
    pub(super) by: String,
}

impl<B: DeserializeOwned> Command<B> {
    /// `allowed`: what the body can be, for the response to an invalid one.
    pub(super) async fn read(
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<Self, Problem> {
        Self::read_with(&Query::parse(parts.uri.query(), &PARAMS)?, state, parts, incoming, allowed).await
    }

    /// Like [`read`](Self::read), for a command that moves data.
    pub(super) async fn read_move(
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<(Self, SpaceCheck), Problem> {
        let query = Query::parse(parts.uri.query(), &MOVE_PARAMS)?;
        Ok((Self::read_with(&query, state, parts, incoming, allowed).await?, space_check(&query)))
    }

    async fn read_with(
        query: &Query<'_>,
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<Self, Problem> {
        let is_plan = query.get("plan").is_some();
        let by = sender(&parts.headers, parts.extensions.get::<Arc<AuditedRequest>>().map(|audited| &**audited))?;
        let body = json_body::parse_or_empty(&json_body::read(state, parts, incoming).await?, allowed)?;
        Ok(Self { body, is_plan, by })
    }
}

pub(super) fn space_check(query: &Query<'_>) -> SpaceCheck {
    if query.has(IGNORE_SPACE) { SpaceCheck::Ignore } else { SpaceCheck::Enforce }
}

/// Who sent the request: the name of the access token, and what `Rondo-By` says. Without both, the client's address. Refuses other `Rondo-…` headers, because
/// they would have no effect.
fn sender(headers: &HeaderMap, request: Option<&AuditedRequest>) -> Result<String, Problem> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let mut ours = headers.iter().filter(|(name, _)| name.as_str().starts_with("rondo-"));
    if let Some((name, value)) = ours.find(|(name, _)| *name != BY) {
        return Err(Problem::parameter(&title(name), &text(value), "no Rondo-… header except Rondo-By"));
    }
    let mut given = headers.get_all(BY).iter().map(text).filter(|by| !by.is_empty());
    let refused = |by: &str, allowed: &str| Err(Problem::parameter("Rondo-By", by, allowed));
    match (given.next(), given.next()) {
        (_, Some(second)) => refused(&second, "a single header with this name"),
        (Some(by), _) if !is_name(&by) => refused(&by, "1 to 100 characters of UTF-8, no control characters"),
        (by, _) => Ok(match (by, request.and_then(AuditedRequest::sender)) {
            (Some(by), Some(token)) => format!("{by} with the token {}", token.name),
            (Some(by), None) => by,
            (None, _) => request.map_or_else(|| "unknown address".into(), AuditedRequest::by),
        }),
    }
}

/// Whether a text is short, valid, and has no effect on a terminal that shows it.
fn is_name(by: &str) -> bool {
    by.chars().count() <= BY_CHARS_MAX && !by.contains(|c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER)
}

#[cfg(test)]
mod tests {
    use super::super::tests::shown;
    use super::*;
    use crate::auth::audit::tests::audited;
    use crate::problem::Kind;

    #[test]
    fn the_sender_names_itself_or_is_an_address() {
        let request = audited("/v1/admin/leave", "10.0.0.7:50000");
        let mut headers = HeaderMap::new();
        let by = |headers: &HeaderMap| sender(headers, request.as_deref());
        assert_eq!(by(&headers).unwrap(), "10.0.0.7");
        headers.append("rondo-by", HeaderValue::from_static(""));
        assert_eq!(by(&headers).unwrap(), "10.0.0.7", "an empty header counts as absent");
        headers.append("rondo-by", HeaderValue::from_bytes("Zo\u{eb}".as_bytes()).unwrap());
        assert_eq!(by(&headers).unwrap(), "Zo\u{eb}");
        headers.append("rondo-by", HeaderValue::from_static("ada"));
        assert_eq!(by(&headers).unwrap_err().kind(), Kind::BadParameter, "two senders");
    }

    #[test]
    fn a_bad_sender_is_refused_by_name() {
        let refused = |name: &'static str, value: &[u8]| {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_bytes(value).unwrap())]);
            shown(&sender(&headers, None).unwrap_err())["parameter"].clone()
        };
        assert_eq!(refused("rondo-by", &[b'x'; BY_CHARS_MAX + 1]), "Rondo-By");
        assert_eq!(refused("rondo-by", b"\xff"), "Rondo-By", "not UTF-8");
        assert_eq!(refused("rondo-by", "\u{9b}31m".as_bytes()), "Rondo-By", "it would colour a terminal");
        assert_eq!(refused("rondo-w", b"2"), "Rondo-W", "it has no effect here");
    }
}
