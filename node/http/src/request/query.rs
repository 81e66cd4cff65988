//! Decodes and checks the query parameters of a request.
//!
//! Every route lists the parameters that it supports in a [`SupportedParams`]. Any other is refused, so that no
//! parameter is silently ignored (Y2).

use std::borrow::Cow;

use smallvec::SmallVec;

use crate::problem::{Kind, Problem, excerpt};
use crate::request::{guesses, path};

/// The parameters that a route supports.
pub(crate) struct SupportedParams {
    /// Parameters with a value: `name=value`.
    pub(crate) values: &'static [&'static str],
    /// Flags: the name alone, `name=true` or `name=false`.
    pub(crate) flags: &'static [&'static str],
}

impl SupportedParams {
    /// For a route without parameters.
    pub(crate) const NONE: Self = Self { values: &[], flags: &[] };

    fn is_flag(&self, name: &str) -> bool {
        self.flags.contains(&name)
    }

    /// Checks one decoded parameter, without regard to the others.
    fn check(&self, name: &str, value: &str) -> Result<(), Problem> {
        if self.is_flag(name) {
            if value.is_empty() || rondo_text::boolean(value).is_some() {
                return Ok(());
            }
            return Err(Problem::parameter(name, value, "the name alone, true or false"));
        }

        if !self.values.contains(&name) {
            return Err(unknown_parameter(name, value, self));
        }

        if value.is_empty() && !MAY_BE_REPEATED.contains(&name) && !MAY_BE_EMPTY.contains(&name) {
            let detail = format!("{name} is empty");
            return Err(Problem::new(Kind::BadParameter, detail).naming(name, "").allowing("a value"));
        }
        Ok(())
    }
}

/// Parameters that may be empty, because scripts take them from variables. An empty `field` is the JSON Pointer to the
/// whole value (RFC 6901, section 5).
const MAY_BE_EMPTY: [&str; 6] = ["prefix", "cursor", "after", "delimiter", "field", "group"];
/// Parameters that come once for each field of an index or of a condition. They may be empty too: an empty `eq` is the
/// empty string.
const MAY_BE_REPEATED: [&str; 2] = ["eq", "if_field"];

/// The names and values of a request's parameters, checked and decoded, in the order in which they were sent.
#[derive(Debug, Default)]
pub(crate) struct Query<'a>(SmallVec<(Cow<'a, str>, Cow<'a, str>), 4>);

impl<'a> Query<'a> {
    /// Parses the part of a URI after the `?`. Refuses parameters that are unknown to the route, and those that are
    /// empty or repeated but must not be.
    pub(crate) fn parse(query: Option<&'a str>, known: &SupportedParams) -> Result<Self, Problem> {
        let mut parsed = Self::default();
        let Some(query) = query else { return Ok(parsed) };

        for pair in query.split('&').filter(|pair| !pair.is_empty()) {
            let (raw_name, raw_value) = pair.split_once('=').unwrap_or((pair, ""));
            let name = form_decode(raw_name)?;
            let value = form_decode(raw_value).map_err(|problem| badly_encoded(problem, &name, raw_value))?;

            known.check(&name, &value)?;
            if parsed.has(&name) && !MAY_BE_REPEATED.contains(&&*name) {
                let detail = format!("{name} is repeated");
                return Err(Problem::new(Kind::BadParameter, detail).naming(&name, &value).allowing("one value"));
            }
            parsed.0.push((name, value));
        }

        // A flag that is off counts as absent. It is removed only now, so that `a=false&a` is refused as repeated.
        parsed.0.retain(|(name, value)| {
            let is_off = known.is_flag(name) && rondo_text::boolean(value) == Some(false);
            !is_off
        });
        Ok(parsed)
    }

    /// The value of a parameter. A flag has a value, which may be empty, if it is on. A parameter in `MAY_BE_EMPTY`
    /// counts as absent if it is empty.
    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        let (_, value) = self.0.iter().find(|(sent, _)| sent == name)?;
        if value.is_empty() && MAY_BE_EMPTY.contains(&name) {
            return None;
        }
        Some(value)
    }

    /// The values of a parameter that may be repeated, in order.
    pub(crate) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(sent, _)| sent == name).map(|(_, value)| &**value)
    }

    /// Whether a parameter was sent, with or without a value.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(sent, _)| sent == name)
    }

    /// The value of a parameter that the route needs.
    pub(crate) fn required(&self, name: &str) -> Result<&str, Problem> {
        let missing = || Problem::new(Kind::BadParameter, format!("{name} is missing")).naming(name, "");
        self.get(name).ok_or_else(missing)
    }
}

/// Decodes a text as in HTML forms, where `+` is a space.
fn form_decode(raw: &str) -> Result<Cow<'_, str>, Problem> {
    if !raw.contains('+') {
        return path::decode(raw);
    }
    let spaced = raw.replace('+', " ");
    path::decode(&spaced).map(|text| Cow::Owned(text.into_owned()))
}

/// Adds to a decoding error which parameter has caused it.
fn badly_encoded(problem: Problem, name: &str, raw_value: &str) -> Problem {
    problem.naming(&excerpt(name), &excerpt(raw_value)).allowing("UTF-8, percent-encoded")
}

fn unknown_parameter(name: &str, value: &str, known: &SupportedParams) -> Problem {
    let names: Vec<&str> = known.values.iter().chain(known.flags).copied().collect();
    let allowed = if names.is_empty() { "no parameter".to_owned() } else { names.join(", ") };

    let shown = excerpt(name);
    let detail = match guesses::of_parameter(name, &names) {
        Some(advice) => format!("{shown:?} is not a parameter of this request; {advice}. Allowed: {allowed}"),
        None => format!("{shown:?} is not a parameter of this request; allowed: {allowed}"),
    };
    Problem::new(Kind::BadParameter, detail).naming(&shown, &excerpt(value)).allowing(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const PARAMS: SupportedParams = SupportedParams { values: &["r", "key"], flags: &["verbose"] };

    fn refused(query: &str) -> serde_json::Value {
        let problem = Query::parse(Some(query), &PARAMS).unwrap_err();
        assert_eq!(problem.kind().parts().0, 400);
        serde_json::from_slice(&problem.json("-")).unwrap()
    }

    #[test]
    fn values_are_decoded_and_flags_stand_alone() {
        let query = Query::parse(Some("key=a%2Fb+c%2B&verbose&&r=2"), &PARAMS).unwrap();
        assert_eq!((query.get("key"), query.get("r"), query.get("verbose")), (Some("a/b c+"), Some("2"), Some("")));
        assert!(Query::parse(None, &SupportedParams::NONE).unwrap().get("r").is_none());
        assert!(query.required("key").is_ok());
        let listing = SupportedParams { values: &["prefix", "cursor"], flags: &[] };
        let empty = Query::parse(Some("prefix=&cursor="), &listing).unwrap();
        assert_eq!((empty.get("prefix"), empty.has("prefix")), (None, true));
        assert!(!Query::parse(Some("cursor="), &listing).unwrap().has("prefix"));
        assert!(Query::parse(Some("prefix=&prefix=a"), &listing).is_err());
        assert!(Query::default().required("key").is_err());
    }

    #[test]
    fn what_is_unknown_empty_or_there_twice_is_refused_by_name() {
        assert_eq!(refused("ttl=1h")["parameter"], "ttl");
        assert_eq!(refused("ttl=1h")["allowed"], "r, key, verbose");
        assert_eq!(refused("r=")["parameter"], "r");
        assert_eq!(refused("r")["parameter"], "r");
        assert_eq!(refused("r=1&r=1")["parameter"], "r");
        assert_eq!(refused("R=1")["parameter"], "R");
        assert_eq!(refused("verbose=maybe")["parameter"], "verbose");
        assert_eq!(refused("verbose=false&verbose")["parameter"], "verbose");
        assert!(!Query::parse(Some("verbose=False"), &PARAMS).unwrap().has("verbose"));
        assert!(Query::parse(Some("verbose=true"), &PARAMS).unwrap().get("verbose").is_some());
    }

    #[test]
    fn bad_encodings_are_refused() {
        for query in ["key=%", "key=%ff", "%zz=1"] {
            assert_eq!(Query::parse(Some(query), &PARAMS).unwrap_err().kind(), Kind::BadRequest, "{query}");
        }
        assert_eq!((&refused("key=%ff")["parameter"], &refused("key=%ff")["value"]), (&json!("key"), &json!("%ff")));
    }
}
