//! Chooses the format of the response to a GET, from its query parameters and `Accept`.
//!
//! A key can have several concurrent versions (siblings). A client can ask for the raw value, for one particular
//! version, or for a list of all versions as JSON or multipart.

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
    /// The raw value. If the key has several versions, the response is a list in this format, or a 409 for `None`.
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
    /// The format with this media type, which must have no parameters.
    fn of(media_type: &str) -> Option<Self> {
        if media_type.eq_ignore_ascii_case(siblings::LIST_TYPE) {
            Some(Self::Json)
        } else if media_type.eq_ignore_ascii_case(multipart::TYPE) {
            Some(Self::Multipart)
        } else {
            None
        }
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

    /// Parses the value of `?sibling=`: an ETag, with or without quotes.
    fn version(text: &str) -> Result<Self, Problem> {
        let bare = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
        let refused = |_| Problem::parameter("sibling", text, "the ETag of one version, such as 1f-2e");
        ETag::parse(bare).map(Self::Version).map_err(refused)
    }

    /// Chooses the format by `Accept`.
    ///
    /// Any media type that is not a list format stands for the raw value, and so does a missing header. The value is
    /// always sent with the type that it was stored with, as RFC 9110, section 12.5.1, permits.
    fn accepted(headers: &HeaderMap) -> Self {
        let mut value_weight = 0;
        let mut list_weight = 0;
        let mut best_list = None;
        for (media_type, weight) in ranges(headers) {
            match ListFormat::of(media_type) {
                None => value_weight = value_weight.max(weight),
                // A weight of 0 means "not acceptable". Among formats of equal weight, the first wins.
                Some(format) if weight > list_weight => {
                    list_weight = weight;
                    best_list = Some(format);
                }
                Some(_) => {}
            }
        }

        // A list format that the client likes less than the raw value is used only if the key has several versions.
        match best_list {
            None => Self::Value(None),
            Some(format) if list_weight < value_weight => Self::Value(Some(format)),
            Some(format) => Self::List(format),
        }
    }
}

/// The weight `q=1` in thousandths. It is also the default.
const WEIGHT_MAX: u16 = 1_000;

/// The media ranges of `Accept` without their parameters, each with its weight in thousandths.
pub(crate) fn ranges(headers: &HeaderMap) -> impl Iterator<Item = (&str, u16)> {
    let values = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(|range| {
        let mut parts = range.split(';').map(str::trim);
        let media_type = parts.next().unwrap_or_default();
        let weight = parts.find_map(parse_weight).unwrap_or(WEIGHT_MAX);
        (media_type, weight)
    })
}

/// Reads `q=0.5` as thousandths. A malformed weight counts as 0. `None` if the parameter is not a weight.
fn parse_weight(parameter: &str) -> Option<u16> {
    let (name, text) = parameter.split_once('=')?;
    if !name.eq_ignore_ascii_case("q") {
        return None;
    }

    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    if decimals.len() > 3 || !decimals.bytes().all(|byte| byte.is_ascii_digit()) {
        return Some(0);
    }

    // The decimals are padded with zeros to three digits, so `.5` is 500.
    let thousandths = format!("{decimals:0<3}").parse();
    match (whole, thousandths) {
        ("0", Ok(thousandths)) => Some(thousandths),
        ("1", Ok(0)) => Some(WEIGHT_MAX),
        _ => Some(0),
    }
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
