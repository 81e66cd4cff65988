//! The format in which a client wants to read the versions of a key.

use http::HeaderMap;
use http::header::ACCEPT;
use rondo_storage::versions::ETag;

use crate::problem::Problem;
use crate::request::query::Query;
use crate::routes::kv::multipart;
use crate::routes::kv::siblings;

/// The format of the response to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ResponseFormat {
    /// The raw value. If there are several versions: a list in this form, or a 409 if the form is `None`.
    Value(Option<ListFormat>),
    /// A list of all versions, even if there is only one.
    List(ListFormat),
    /// The raw value of the version with this ETag.
    Version(ETag),
}

/// The format of a list of versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListFormat {
    Json,
    Multipart,
}

impl ListFormat {
    fn of(essence: &str) -> Option<Self> {
        let types = [(siblings::LIST_TYPE, Self::Json), (multipart::TYPE, Self::Multipart)];
        types.into_iter().find(|(name, _)| essence.eq_ignore_ascii_case(name)).map(|(_, form)| form)
    }
}

impl ResponseFormat {
    /// Reads `?sibling=` or `?siblings=json`. Without them, `Accept` decides.
    pub(crate) fn read(headers: &HeaderMap, query: &Query<'_>) -> Result<Self, Problem> {
        match (query.get("sibling"), query.get("siblings")) {
            (Some(etag), Some(_)) => Err(Problem::parameter("sibling", etag, "sibling or siblings, not both")),
            (Some(etag), None) => Self::version(etag),
            (None, Some(format)) if rondo_text::is_word(format, "json") => Ok(Self::List(ListFormat::Json)),
            (None, Some(other)) => Err(Problem::parameter("siblings", other, "json")),
            (None, None) => Ok(Self::accepted(headers)),
        }
    }

    fn version(text: &str) -> Result<Self, Problem> {
        let bare = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
        let refused = |_| Problem::parameter("sibling", text, "the ETag of one version, such as 1f-2e");
        ETag::parse(bare).map(Self::Version).map_err(refused)
    }

    /// Returns a list if no other type has a higher weight. Any other media type, or no `Accept`, means the raw value.
    /// That has the type it was stored with and no other (RFC 9110, section 12.5.1).
    fn accepted(headers: &HeaderMap) -> Self {
        let (mut value, mut list) = (0, None);
        for (essence, weight) in ranges(headers) {
            match ListFormat::of(essence) {
                None => value = weight.max(value),
                Some(form) if list.is_none_or(|(best, _)| weight > best) => list = Some((weight, form)),
                Some(_) => {}
            }
        }
        match list {
            None | Some((0, _)) => Self::Value(None),
            Some((weight, form)) if weight < value => Self::Value(Some(form)),
            Some((_, form)) => Self::List(form),
        }
    }
}

const WEIGHT_MAX: u16 = 1_000;

/// The media ranges of `Accept`, each with its weight in thousandths.
pub(crate) fn ranges(headers: &HeaderMap) -> impl Iterator<Item = (&str, u16)> {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|range| {
        let mut parts = range.split(';').map(str::trim);
        (parts.next().unwrap_or_default(), parts.find_map(weight).unwrap_or(WEIGHT_MAX))
    })
}

/// Reads `q=0.5` as thousandths. A malformed weight counts as 0. `None` if the parameter is not a weight.
fn weight(parameter: &str) -> Option<u16> {
    let (name, text) = parameter.split_once('=')?;
    if !name.eq_ignore_ascii_case("q") {
        return None;
    }
    let (whole, places) = text.split_once('.').unwrap_or((text, ""));
    let digits = places.len() <= 3 && places.bytes().all(|b| b.is_ascii_digit());
    let thousandths = format!("{places:0<3}").parse().ok().filter(|_| digits);
    Some(match (whole, thousandths) {
        ("0", Some(thousandths)) => thousandths,
        ("1", Some(0)) => WEIGHT_MAX,
        _ => 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::query::SupportedParams;
    use http::HeaderValue;

    const PARAMS: SupportedParams = SupportedParams { values: &["siblings", "sibling"], flags: &[] };

    fn format(accept: &[&str], query: &str) -> Result<ResponseFormat, String> {
        let mut headers = HeaderMap::new();
        for value in accept {
            headers.append(ACCEPT, HeaderValue::from_str(value).unwrap());
        }
        let format = ResponseFormat::read(&headers, &Query::parse(Some(query), &PARAMS).unwrap());
        format.map_err(|problem| {
            let shown: serde_json::Value = serde_json::from_slice(&problem.json("-")).unwrap();
            assert_eq!(shown["status"], 400);
            shown["parameter"].as_str().unwrap().to_owned()
        })
    }

    #[test]
    fn a_parameter_decides_before_accept() {
        assert_eq!(format(&[], "siblings=json"), Ok(ResponseFormat::List(ListFormat::Json)));
        assert_eq!(format(&["multipart/mixed"], "siblings=json"), Ok(ResponseFormat::List(ListFormat::Json)));
        let version = Ok(ResponseFormat::Version(ETag::parse("1f-2e").unwrap()));
        assert_eq!(format(&["multipart/mixed"], "sibling=1f-2e"), version);
        assert_eq!(format(&[], "sibling=%221f-2e%22"), version, "quotes as in the header are allowed");
    }

    #[test]
    fn a_bad_parameter_is_named() {
        for (query, name) in [
            ("siblings=xml", "siblings"),
            ("sibling=x", "sibling"),
            ("sibling=*", "sibling"),
            ("sibling=1f-2e&siblings=json", "sibling"),
        ] {
            assert_eq!(format(&[], query), Err(name.into()));
        }
    }

    #[test]
    fn a_list_is_given_to_whom_wants_it_most() {
        let (json, multipart) = (ListFormat::Json, ListFormat::Multipart);
        for (accept, expected) in [
            ("", ResponseFormat::Value(None)),
            ("*/*", ResponseFormat::Value(None)),
            ("multipart/*, application/*", ResponseFormat::Value(None)),
            ("multipart/mixed", ResponseFormat::List(multipart)),
            ("Multipart/Mixed; boundary=x ; Q=1.000", ResponseFormat::List(multipart)),
            ("text/plain, application/vnd.rondo.siblings+json", ResponseFormat::List(json)),
            ("multipart/mixed, */*;q=0.1", ResponseFormat::List(multipart)),
            ("multipart/mixed;q=0.5, application/vnd.rondo.siblings+json;q=0.501", ResponseFormat::List(json)),
            ("application/vnd.rondo.siblings+json, multipart/mixed", ResponseFormat::List(json)),
            ("multipart/mixed;q=0.5, */*", ResponseFormat::Value(Some(multipart))),
            ("text/html, application/vnd.rondo.siblings+json;q=0.9, */*;q=0.8", ResponseFormat::Value(Some(json))),
            ("multipart/mixed;q=0, */*", ResponseFormat::Value(None)),
            ("multipart/mixed;q=0.000", ResponseFormat::Value(None)),
        ] {
            assert_eq!(format(&[accept], ""), Ok(expected), "{accept}");
        }
        assert_eq!(format(&["text/plain;q=0.5", "multipart/mixed"], ""), Ok(ResponseFormat::List(multipart)));
        for bad in ["2", "1.1", "0.1234", "-1", "", "x", "0.x", "0.+1"] {
            assert_eq!(format(&[&format!("multipart/mixed;q={bad}")], ""), Ok(ResponseFormat::Value(None)), "{bad}");
        }
    }
}
