//! Turns `If-Match` and `If-None-Match` into the [`Condition`] of a request. Also reads `Prefer`, which says what the
//! response to a write contains.
//!
//! | value | in `If-Match` | in `If-None-Match` of a PUT |
//! |---|---|---|
//! | `*` | the key must exist | the key must not exist |
//! | [`ABSENT_ETAG`], the ETag of a key without a value | the key must not exist | the key must exist |
//! | a list of ETags | the key must have one of them | refused |
//!
//! `read_conditions.rs` handles the `If-None-Match` of a read.

use http::header::{HeaderName, IF_MATCH, IF_NONE_MATCH};
use http::{HeaderMap, HeaderValue};
use rondo_api::ABSENT_ETAG;
use rondo_storage::store::Condition;
use rondo_storage::versions::ETag;
use smallvec::SmallVec;

use crate::problem::{Kind, Problem};
use crate::request::params::title;

pub(crate) const PREFERENCE_APPLIED: HeaderName = HeaderName::from_static("preference-applied");
/// The supported value of `Prefer` (RFC 7240).
pub(crate) const REPRESENTATION: &str = "return=representation";

/// The preconditions of a request (RFC 9110, section 13), as sent in headers or in a line of a batch. Each entry is the
/// unparsed value of one header, and may be a comma-separated list.
#[derive(Debug, Default)]
pub(crate) struct Preconditions<'a> {
    pub(crate) if_match: SmallVec<&'a str, 1>,
    pub(crate) if_none_match: SmallVec<&'a str, 1>,
}

impl<'a> Preconditions<'a> {
    pub(crate) fn read(headers: &'a HeaderMap) -> Result<Self, Problem> {
        if headers.is_empty() {
            return Ok(Self::default());
        }

        let if_match = header_texts(headers, &IF_MATCH)?;
        let if_none_match = header_texts(headers, &IF_NONE_MATCH)?;
        Ok(Self { if_match, if_none_match })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.if_match.is_empty() && self.if_none_match.is_empty()
    }

    /// The condition of a PUT, or of another write that can create the key. It may have either header, but not both.
    pub(crate) fn of_put(&self) -> Result<Option<Condition>, Problem> {
        let if_match = self.if_match()?;
        let if_none_match = self.if_none_match()?;

        if if_match.is_some() && if_none_match.is_some() {
            return Err(refused(&IF_NONE_MATCH, &self.if_none_match, "If-Match or If-None-Match, not both"));
        }
        Ok(if_match.or(if_none_match))
    }

    /// The condition of a DELETE or a renewal, which is a PATCH that only sets a TTL. `If-None-Match` is refused,
    /// because neither request has an effect on a key that must be absent.
    pub(crate) fn of_change(&self) -> Result<Option<Condition>, Problem> {
        refuse(
            &IF_NONE_MATCH,
            &self.if_none_match,
            "If-Match; a DELETE or a TTL change has no effect on a key that must not exist",
        )?;
        self.if_match()
    }

    /// The `If-Match` of a read. A weak ETag never matches: a client that continues a download needs the same bytes,
    /// and not only the same version.
    pub(crate) fn of_read(&self) -> Result<Option<Condition>, Problem> {
        self.if_match_among(|etag| !etag.starts_with("W/"))
    }

    /// The condition in the `If-None-Match` of a PUT.
    fn if_none_match(&self) -> Result<Option<Condition>, Problem> {
        match &self.if_none_match[..] {
            [] => Ok(None),
            values if is_only_star(values) => Ok(Some(Condition::Absent)),
            values if is_only_absent_etag(values) => Ok(Some(Condition::Present)),
            values => Err(malformed(&IF_NONE_MATCH, values, "* on a write (create only)")),
        }
    }

    /// The condition in the `If-Match` of a write.
    fn if_match(&self) -> Result<Option<Condition>, Problem> {
        self.if_match_among(|_| true)
    }

    /// The condition in `If-Match`. ETags for which `can_match` is false are left out of it.
    fn if_match_among(&self, can_match: fn(&str) -> bool) -> Result<Option<Condition>, Problem> {
        match &self.if_match[..] {
            [] => Ok(None),
            values if is_only_star(values) => Ok(Some(Condition::Present)),
            values if is_only_absent_etag(values) => Ok(Some(Condition::Absent)),
            values => any_of_etags(values, can_match).map(Some),
        }
    }
}

/// Parses the list of ETags in `If-Match`. If none of them can match, the result is a condition that never holds.
fn any_of_etags(values: &[&str], can_match: fn(&str) -> bool) -> Result<Condition, Problem> {
    let invalid = || malformed(&IF_MATCH, values, format!("* or 1 to {} ETags in double quotes", Condition::ETAGS_MAX));

    let mut etags = Vec::new();
    let mut count = 0;
    for element in elements(values) {
        let tag = opaque_tag(element).ok_or_else(invalid)?;
        if tag == ABSENT_ETAG {
            return Err(refused(&IF_MATCH, values, format!("{ABSENT_ETAG} alone, or ETags of versions")));
        }
        count += 1;

        // An ETag that does not parse is not one of Rondo's, so no version can match it.
        if let Ok(etag) = ETag::parse(tag)
            && can_match(element)
        {
            etags.push(etag);
        }
    }

    if !(1..=Condition::ETAGS_MAX).contains(&count) {
        return Err(invalid());
    }
    Ok(Condition::AnyOf(etags.into()))
}

/// The elements of a list that may be spread over several headers. Empty ones are skipped (RFC 9110, section 5.6.1.2).
pub(crate) fn elements<'a>(values: &[&'a str]) -> impl Iterator<Item = &'a str> {
    values.iter().copied().flat_map(split_at_commas).map(str::trim).filter(|element| !element.is_empty())
}

/// Splits the value of one header. A comma between quotes is part of its ETag.
fn split_at_commas(value: &str) -> impl Iterator<Item = &str> {
    let mut is_quoted = false;
    value.split(move |letter: char| {
        if letter == '"' {
            is_quoted = !is_quoted;
        }
        letter == ',' && !is_quoted
    })
}

/// The values of all headers with this name.
fn header_texts<'a>(headers: &'a HeaderMap, name: &HeaderName) -> Result<SmallVec<&'a str, 1>, Problem> {
    let not_ascii = |value: &HeaderValue| refused(name, &[&String::from_utf8_lossy(value.as_bytes())], "visible ASCII");
    headers.get_all(name).iter().map(|value| value.to_str().map_err(|_| not_ascii(value))).collect()
}

/// The text between the quotes of an ETag in `If-Match`. `None` if the ETag is malformed.
///
/// For a write, the weak marker `W/` makes no difference, although RFC 9110, section 13.1.1, asks for a strong
/// comparison. Rondo makes only strong ETags, so a weak one comes from a proxy that has compressed the same version.
fn opaque_tag(text: &str) -> Option<&str> {
    let tag = unquoted(text)?;
    if tag.is_empty() || tag == "*" {
        return None;
    }

    let has_valid_characters = tag.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'"');
    if has_valid_characters { Some(tag) } else { None }
}

/// An ETag without `W/` and quotes. `None` if its quotes are missing or not closed.
pub(crate) fn unquoted(text: &str) -> Option<&str> {
    let strong = text.strip_prefix("W/").unwrap_or(text);
    if let Some(after_quote) = strong.strip_prefix('"') {
        return after_quote.strip_suffix('"');
    }

    // Rondo's own ETags need no quotes, because they have none in JSON responses. Any other bare word is refused: it is
    // most likely the `null` or `undefined` of a program that has no ETag.
    let is_rondo_etag = text == ABSENT_ETAG || ETag::parse(text).is_ok();
    if is_rondo_etag { Some(text) } else { None }
}

fn is_only_star(values: &[&str]) -> bool {
    elements(values).eq(["*"])
}

fn is_only_absent_etag(values: &[&str]) -> bool {
    elements(values).map(unquoted).eq([Some(ABSENT_ETAG)])
}

/// Refuses the request if it has the header `name`, which means that `values` is not empty.
pub(crate) fn refuse(name: &HeaderName, values: &[&str], allowed: &str) -> Result<(), Problem> {
    if values.is_empty() { Ok(()) } else { Err(refused(name, values, allowed)) }
}

/// The error for a header that cannot be parsed. An empty ETag gets a message of its own, because it mostly comes from
/// a variable that is not set.
fn malformed(name: &HeaderName, values: &[&str], allowed: impl Into<String>) -> Problem {
    let is_empty = |value: &&str| value.trim_matches(['"', ',', ' ', '\t']).is_empty();
    let Some(empty) = values.iter().copied().find(is_empty) else { return refused(name, values, allowed) };

    let name = title(name);
    let allowed = allowed.into();
    let detail = format!("{name}: the ETag is empty; allowed: {allowed}");
    Problem::new(Kind::BadParameter, detail).naming(&name, empty).allowing(allowed)
}

/// The error for a header that is not allowed as it was sent. It quotes the first value.
fn refused(name: &HeaderName, values: &[&str], allowed: impl Into<String>) -> Problem {
    Problem::parameter(&title(name), values.first().copied().unwrap_or_default(), allowed)
}

/// What the response to a successful write contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PreferredReturn {
    /// Only headers.
    Nothing,
    /// The stored value, with the same headers as for a GET.
    Representation,
}

impl PreferredReturn {
    /// Reads `Prefer`. Unknown preferences are ignored, as RFC 7240 says.
    pub(crate) fn read(headers: &HeaderMap) -> Self {
        if prefers(headers, REPRESENTATION) { Self::Representation } else { Self::Nothing }
    }
}

/// Whether `Prefer` has this preference. Case, white space and quotes make no difference.
pub(crate) fn prefers(headers: &HeaderMap, wanted: &str) -> bool {
    let values = headers.get_all(const { HeaderName::from_static("prefer") });
    let texts = values.iter().filter_map(|value| value.to_str().ok());
    let mut preferences = texts.flat_map(|text| text.split([',', ';']));
    preferences.any(|preference| preference.replace([' ', '\t', '"'], "").eq_ignore_ascii_case(wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(name.parse::<HeaderName>().unwrap(), HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        headers
    }

    fn of_put(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
        Preconditions::read(headers)?.of_put()
    }

    fn of_delete(headers: &HeaderMap) -> Result<Option<Condition>, Problem> {
        Preconditions::read(headers)?.of_change()
    }

    fn any_of(etags: &[&str]) -> Condition {
        Condition::AnyOf(etags.iter().map(|etag| etag.parse().unwrap()).collect())
    }

    #[test]
    fn conditions_are_a_star_or_a_list_of_etags() {
        let put = |pairs: &[_]| of_put(&headers(pairs)).unwrap();
        assert_eq!(put(&[]), None);
        assert_eq!(put(&[("if-none-match", "*")]), Some(Condition::Absent));
        assert_eq!(put(&[("if-match", "*")]), Some(Condition::Present));
        assert_eq!(put(&[("if-match", "\"a-1\"")]), Some(any_of(&["a-1"])));
        let several = [("if-match", "\"a-1\" ,\"b-2\""), ("if-match", "\"c-3\"")];
        assert_eq!(put(&several), Some(any_of(&["a-1", "b-2", "c-3"])));
        assert_eq!(put(&[("if-match", "\"of another server\"".replace(' ', "-").as_str())]), Some(any_of(&[])));
        assert_eq!(of_delete(&headers(&several)).unwrap(), Some(any_of(&["a-1", "b-2", "c-3"])));
    }

    #[test]
    fn empty_elements_of_a_list_do_not_count() {
        let put = |pairs: &[_]| of_put(&headers(pairs)).unwrap();
        assert_eq!(put(&[("if-match", ",\"a-1\", ,\t\"b-2\",")]), Some(any_of(&["a-1", "b-2"])));
        assert_eq!(put(&[("if-match", ""), ("if-match", "\"a,b\", \"a-1\"")]), Some(any_of(&["a-1"])));
        assert_eq!(put(&[("if-match", "*,")]), Some(Condition::Present));
        assert_eq!(put(&[("if-none-match", ", *")]), Some(Condition::Absent));
        let most = vec!["\"a-1\""; Condition::ETAGS_MAX].join(",,");
        assert!(of_put(&headers(&[("if-match", &most)])).is_ok());
    }

    #[test]
    fn what_is_malformed_empty_or_inapplicable_is_refused_by_name() {
        let named = |problem: Problem| {
            assert_eq!(problem.kind(), Kind::BadParameter);
            let shown: serde_json::Value = serde_json::from_slice(&problem.json("-")).unwrap();
            assert!(shown["allowed"].as_str().is_some_and(|allowed| !allowed.is_empty()));
            shown["parameter"].as_str().unwrap().to_owned()
        };
        let many = vec!["\"a-1\""; Condition::ETAGS_MAX + 1].join(",");
        for bad in
            ["", "null", "absent,a-1", "\"a-1", "\"\"", "\"*\"", "W/a-1", ",", "*,\"a-1\"", "\"a 1\"", "\u{e9}", &many]
        {
            assert_eq!(named(of_put(&headers(&[("if-match", bad)])).unwrap_err()), "If-Match", "{bad}");
        }
        for bad in ["", "\"a-1\"", "**", "*,*", ","] {
            assert_eq!(named(of_put(&headers(&[("if-none-match", bad)])).unwrap_err()), "If-None-Match", "{bad}");
        }
        let both = headers(&[("if-match", "*"), ("if-none-match", "*")]);
        assert_eq!(named(of_put(&both).unwrap_err()), "If-None-Match");
        assert_eq!(named(of_delete(&headers(&[("if-none-match", "*")])).unwrap_err()), "If-None-Match");
    }

    /// A script that does not notice would otherwise overwrite what others have written.
    #[test]
    fn an_empty_etag_is_refused_as_such() {
        for name in ["if-match", "if-none-match"] {
            for empty in ["", "\"\"", " ", "\" \""] {
                let problem = of_put(&headers(&[(name, empty)])).unwrap_err();
                let shown: serde_json::Value = serde_json::from_slice(&problem.json("-")).unwrap();
                let detail = shown["detail"].as_str().unwrap();
                assert!(detail.contains("the ETag is empty; allowed: *"), "{name}: {empty:?}: {detail}");
                assert_eq!((problem.kind(), &shown["value"]), (Kind::BadParameter, &empty.into()));
            }
        }
    }

    #[test]
    fn a_representation_is_asked_for_in_any_spelling() {
        let of = |value| PreferredReturn::read(&headers(&[("prefer", value)]));
        assert_eq!(of("wait=5, return = representation"), PreferredReturn::Representation);
        assert_eq!(of("Return=\"representation\"; x=1"), PreferredReturn::Representation);
        assert_eq!(of("return=minimal"), PreferredReturn::Nothing);
        assert_eq!(PreferredReturn::read(&HeaderMap::new()), PreferredReturn::Nothing);
    }
}
