//! Reads the bucket name and the key from a request's path, for the router and the handlers.
//!
//! Names are percent-decoded, but paths are never resolved or normalised: `..` is a key like any other (Y4).
//!
//! Two related steps are here too. `drop_last_slash` removes the trailing slash from some reads before they are routed,
//! and `check_upgraded` refuses a grouped bucket until the cluster version supports it.

use std::borrow::Cow;

use http::{Request, Uri};
use rondo_ring::{ClusterVersion, KeyGroup};
use rondo_storage::Key;
use rondo_storage::key::{KeyError, check_bucket};

use crate::mistake::Mistake;
use crate::problem::{Kind, Problem, excerpt};
use crate::router::OBJECTS;
use crate::state::HttpState;

/// What the part of a path after `/v1/kv/` names.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PathTarget {
    /// Only a bucket: `{bucket}`.
    Bucket(String),
    /// An object: `{bucket}/{key...}`. Everything after the first unencoded slash is the key.
    Object(Key),
}

/// Parses `{bucket}` or `{bucket}/{key...}`. `rest` is the path after `/v1/kv/`, still percent-encoded.
pub(crate) fn parse(rest: &str) -> Result<PathTarget, Problem> {
    match rest.split_once('/') {
        None => bucket(rest).map(PathTarget::Bucket),
        Some((raw_bucket, raw_key)) => object(raw_bucket, raw_key).map(PathTarget::Object),
    }
}

/// Parses `{bucket}/{key...}`.
pub(crate) fn key(rest: &str) -> Result<Key, Problem> {
    match parse(rest)? {
        PathTarget::Object(key) => Ok(key),
        PathTarget::Bucket(_) => {
            Err(Problem::new(Kind::BadRequest, "a bucket and a key are required").naming("key", ""))
        }
    }
}

/// Decodes and checks the name of a bucket in a path.
pub(crate) fn bucket(raw: &str) -> Result<String, Problem> {
    let name = decode(raw)?;
    check_bucket(&name).map_err(refused)?;
    Ok(name.into_owned())
}

/// Refuses a grouped bucket while members of an earlier release may run, because they would treat its keys as damaged.
pub(crate) fn check_upgraded(state: &HttpState, bucket: &str) -> Result<(), Problem> {
    // The suffix of a bucket's name tells whether it is grouped.
    if KeyGroup::applies_to(bucket) && state.view()?.cluster_version() < ClusterVersion::GROUPS {
        let version = ClusterVersion::GROUPS;
        let detail = format!("a grouped bucket needs cluster version {version}; finish the upgrade first");
        return Err(Problem::new(Kind::BadRequest, detail).naming("bucket", bucket));
    }
    Ok(())
}

fn object(raw_bucket: &str, raw_key: &str) -> Result<Key, Problem> {
    Key::new(&decode(raw_bucket)?, &decode(raw_key)?).map_err(refused)
}

/// The error response for an invalid name.
pub(crate) fn refused(error: KeyError) -> Problem {
    match error {
        KeyError::TooLong(_) => Problem::new(Kind::UriTooLong, error.to_string()),
        KeyError::Bucket(ref name) => Problem::new(Kind::BadRequest, error.to_string()).naming("bucket", name),
        _ => Problem::new(Kind::BadRequest, error.to_string()).naming("key", ""),
    }
}

/// Percent-decodes a text (RFC 3986). Fails if a `%` is not followed by two hex digits, or if the result is not UTF-8.
pub(crate) fn decode(raw: &str) -> Result<Cow<'_, str>, Problem> {
    if !raw.contains('%') {
        return Ok(Cow::Borrowed(raw));
    }

    // The library would leave an invalid escape as it is, instead of failing.
    let starts_with_hex_pair = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !raw.split('%').skip(1).all(starts_with_hex_pair) {
        return Err(Problem::new(Kind::BadRequest, bad_encoding(raw)));
    }

    let not_text = |_| Problem::new(Kind::BadRequest, "the path or parameter is not valid UTF-8 after decoding");
    percent_encoding::percent_decode_str(raw).decode_utf8().map_err(not_text)
}

fn bad_encoding(raw: &str) -> String {
    let shown = excerpt(raw);
    format!("bad percent-encoding in {shown:?}: a % must be followed by two hex digits; write a literal % as %25")
}

/// The URI with which a request has arrived, if [`drop_last_slash`] has changed it.
#[derive(Clone)]
pub(crate) struct ArrivedUri(pub(crate) Uri);

/// Removes the trailing slash from a read of a path such as `/v1/buckets/` or `/v1/kv/fruit/`, before it is routed.
///
/// Returns a `Mistake`, which becomes a warning to the client, if the slash follows a bucket in `/v1/kv/`. The request
/// then lists the bucket, but the client may have meant to read a key whose name comes from a variable that is not set.
pub(crate) fn drop_last_slash<B>(request: &mut Request<B>) -> Option<Mistake> {
    let path = request.uri().path().strip_suffix('/')?;

    // A write keeps its slash. It is most likely `/v1/kv/fruit/$KEY` with an unset variable, which must not become a
    // request on the whole bucket.
    if !request.method().is_safe() {
        return None;
    }

    // In `/v1/kv/` the bucket is missing. In a path with more segments, the slash may be part of a key.
    let rest = path.strip_prefix("/v1/")?;
    if rest == "kv" || rest.split('/').count() > 2 {
        return None;
    }
    let mistake = if path.starts_with(OBJECTS) { Some(Mistake::EmptyKey) } else { None };

    let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut parts = request.uri().clone().into_parts();
    parts.path_and_query = format!("{path}{query}").parse().ok();
    if let Ok(uri) = Uri::from_parts(parts) {
        let arrived = std::mem::replace(request.uri_mut(), uri);
        request.extensions_mut().insert(ArrivedUri(arrived));
    }

    mistake
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(rest: &str) -> (String, String) {
        match parse(rest).unwrap() {
            PathTarget::Object(key) => (key.bucket().to_owned(), key.key().to_owned()),
            PathTarget::Bucket(name) => panic!("only a bucket: {name}"),
        }
    }

    fn kind(rest: &str) -> Kind {
        parse(rest).unwrap_err().kind()
    }

    #[test]
    fn an_encoded_slash_is_a_slash() {
        assert_eq!(key("b/a%2Fb"), key("b/a/b"));
        assert_eq!(key("b/a%2fb").1, "a/b");
        assert_eq!(key("b//").1, "/");
    }

    #[test]
    fn nothing_is_resolved() {
        assert_eq!(key("b/..").1, "..");
        assert_eq!(key("b/x/../y/./").1, "x/../y/./");
        assert_eq!(key("b/%2e%2e").1, "..");
    }

    #[test]
    fn any_text_is_a_key() {
        assert_eq!(key("b/%C3%A9%20%00+%25").1, "\u{e9} \0+%");
        assert_eq!(key("b/x%0A%3F%23;=").1, "x\n?#;=");
    }

    #[test]
    fn bad_encodings_are_refused() {
        for rest in ["b/%", "b/%4", "b/%zz", "b/a%+1", "b/%ff", "b/%c3", "%/k"] {
            assert_eq!(kind(rest), Kind::BadRequest, "{rest}");
        }
    }

    #[test]
    fn lengths_are_those_of_the_decoded_name() {
        assert_eq!(key(&format!("b/{}", "%41".repeat(1_024))).1.len(), 1_024);
        assert_eq!(kind(&format!("b/{}", "a".repeat(1_025))), Kind::UriTooLong);
        assert_eq!(kind("b/"), Kind::BadRequest);
    }

    #[test]
    fn buckets_are_checked_after_decoding() {
        assert_eq!(parse("b%2Ec").unwrap(), PathTarget::Bucket("b.c".into()));
        for rest in ["", ".", "..", "%2e%2e", "a%2Fb", "a b", "/k", "../k", "%2e/k"] {
            assert_eq!(kind(rest), Kind::BadRequest, "{rest}");
        }
    }
}
