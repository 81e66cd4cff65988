//! Reads the parts that most `POST /v1/admin/…` requests have in common.
//!
//! Their handlers begin with [`Command::read`], which returns the JSON body, the flag `?plan=true` (a dry run), and a
//! description of the sender for the cluster's event history.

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
/// The flag that starts moving data even if the forecast says that it will not fit on the disks.
pub(super) const IGNORE_SPACE: &str = "ignore_space";
const MOVE_PARAMS: SupportedParams = SupportedParams { values: &[], flags: &["plan", IGNORE_SPACE] };
/// The header in which a client can name the person or program that requests a change.
const BY: HeaderName = HeaderName::from_static("rondo-by");
/// Maximum length of `Rondo-By`, in characters.
const BY_CHARS_MAX: usize = 100;

/// An administrative request with a body of type `B`.
pub(super) struct Command<B> {
    pub(super) body: B,
    /// Whether the request only asks what would happen.
    pub(super) is_plan: bool,
    /// Who sent the request, for the event history.
    pub(super) by: String,
}

impl<B: DeserializeOwned> Command<B> {
    /// Reads the request. `allowed` has examples of a valid body, which the response to an invalid body shows.
    pub(super) async fn read(
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<Self, Problem> {
        let query = Query::parse(parts.uri.query(), &PARAMS)?;
        Self::read_with(&query, state, parts, incoming, allowed).await
    }

    /// Like [`read`](Self::read), for a command that moves data and therefore accepts [`IGNORE_SPACE`] too.
    pub(super) async fn read_move(
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<(Self, SpaceCheck), Problem> {
        let query = Query::parse(parts.uri.query(), &MOVE_PARAMS)?;
        let command = Self::read_with(&query, state, parts, incoming, allowed).await?;
        Ok((command, space_check(&query)))
    }

    async fn read_with(
        query: &Query<'_>,
        state: &HttpState,
        parts: &Parts,
        incoming: &mut RequestBody,
        allowed: &str,
    ) -> Result<Self, Problem> {
        let is_plan = query.get("plan").is_some();

        let audited = parts.extensions.get::<Arc<AuditedRequest>>().map(Arc::as_ref);
        let by = sender(&parts.headers, audited)?;

        let bytes = json_body::read(state, parts, incoming).await?;
        let body = json_body::parse_or_empty(&bytes, allowed)?;
        Ok(Self { body, is_plan, by })
    }
}

/// Whether the request is to be refused if the data that it moves would not fit.
pub(super) fn space_check(query: &Query<'_>) -> SpaceCheck {
    if query.has(IGNORE_SPACE) { SpaceCheck::Ignore } else { SpaceCheck::Enforce }
}

/// Describes who sent the request, by `Rondo-By` and the name of the access token. If the request has neither, the
/// description is the client's address.
fn sender(headers: &HeaderMap, request: Option<&AuditedRequest>) -> Result<String, Problem> {
    refuse_other_rondo_headers(headers)?;
    let by = read_by_header(headers)?;
    let token = request.and_then(AuditedRequest::sender);

    Ok(match (by, token) {
        (Some(by), Some(token)) => format!("{by} with the token {}", token.name),
        (Some(by), None) => by,
        (None, _) => match request {
            Some(request) => request.by(),
            None => "unknown address".into(),
        },
    })
}

/// Any `Rondo-…` header other than `Rondo-By` would have no effect here, and none may be silently ignored (Y2).
fn refuse_other_rondo_headers(headers: &HeaderMap) -> Result<(), Problem> {
    for (name, value) in headers {
        if name.as_str().starts_with("rondo-") && name != BY {
            return Err(Problem::parameter(&title(name), &header_text(value), "no Rondo-… header except Rondo-By"));
        }
    }
    Ok(())
}

/// Reads and validates `Rondo-By`. An empty header counts as absent.
fn read_by_header(headers: &HeaderMap) -> Result<Option<String>, Problem> {
    let mut values = headers.get_all(BY).iter().map(header_text).filter(|by| !by.is_empty());
    let Some(by) = values.next() else { return Ok(None) };

    if let Some(second) = values.next() {
        return Err(Problem::parameter("Rondo-By", &second, "a single header with this name"));
    }
    if !is_valid_sender(&by) {
        return Err(Problem::parameter("Rondo-By", &by, "1 to 100 characters of UTF-8, no control characters"));
    }
    Ok(Some(by))
}

/// The value of a header, in which invalid UTF-8 becomes the replacement character.
fn header_text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

/// Whether the text is short, was valid UTF-8, and has no effect on a terminal that shows it.
fn is_valid_sender(by: &str) -> bool {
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
