//! The options of a request on an object: `Rondo-…` headers, and query parameters with the same meaning.

use std::time::Duration;

use http::header::HeaderName;
use http::{HeaderMap, HeaderValue};
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, QuorumKind, RequestedLevel};
use rondo_storage::store::{Expiration, Ttl, TtlError};

use crate::problem::{Kind, Problem};
use crate::request::query::Query;
use rondo_config::HttpLimits;

/// The `ttl` of a value that is not to expire, whatever TTL it has had or its bucket gives.
pub(crate) const NO_TTL: &str = "none";

/// The `Rondo-…` headers of a request, without `Rondo-Meta-…`, or the fields of a batch line that stand for them. An
/// empty header counts as absent.
#[derive(Debug, Default)]
pub(crate) struct RondoHeaders<'a> {
    pub(crate) r: Option<&'a str>,
    pub(crate) w: Option<&'a str>,
    pub(crate) quorum: Option<&'a str>,
    pub(crate) timeout: Option<&'a str>,
    pub(crate) ttl: Option<&'a str>,
    /// The context token of an earlier response.
    pub(crate) context: Option<&'a str>,
    /// Whether a context was sent, but is empty.
    pub(crate) has_empty_context: bool,
}

/// The options of a request. Those that it does not set come from its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestOptions {
    pub(crate) r: ConsistencyLevel,
    /// A higher R that pages and reads of many keys try first.
    pub(crate) preferred_r: Option<ConsistencyLevel>,
    pub(crate) w: ConsistencyLevel,
    pub(crate) quorum: QuorumKind,
    pub(crate) timeout: Duration,
    /// The TTL of the value that the request stores.
    pub(crate) ttl: Option<Expiration>,
    /// Whether a read waits for its repairs, as those of a follower do.
    pub(crate) is_settled: bool,
}

impl RequestOptions {
    /// Raises R to a majority, so that no acknowledged write is missing if the bucket has a lower one.
    pub(crate) fn with_a_majority(self, bucket: &Bucket) -> Self {
        Self { r: self.r.at_least_quorum(bucket.n, bucket.w), preferred_r: None, ..self }
    }

    /// The same within a group, which must be served whenever a GET would be. There a majority is only preferred.
    pub(crate) fn preferring_a_majority(self, bucket: &Bucket) -> Self {
        let raised = self.with_a_majority(bucket);
        match bucket.is_linearizable() || raised.r.is_equivalent(self.r, bucket.n) {
            true => raised,
            false => Self { preferred_r: Some(raised.r), ..self },
        }
    }

    /// The options of the attempt with the preferred R. It leaves most of the time to the other one.
    pub(crate) fn preferred(self) -> Option<Self> {
        let (r, timeout) = (self.preferred_r?, self.timeout / 4);
        Some(Self { r, preferred_r: None, quorum: QuorumKind::Strict, timeout, ..self })
    }

    /// The options for a client that follows the bucket. If that keeps its changes, no later event would correct what a
    /// fallback has answered, or what has vanished with its only copy.
    pub(crate) fn for_follower(self, bucket: &Bucket) -> Self {
        match bucket.keep_changes {
            Some(_) => Self { quorum: QuorumKind::Strict, is_settled: true, ..self.with_a_majority(bucket) },
            None => self,
        }
    }
}

/// Whether a request is a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Write,
    Read,
}

impl<'a> RondoHeaders<'a> {
    /// Refuses a `Rondo-…` header that is unknown or repeated, so that a misspelt option is not ignored.
    pub(crate) fn read(headers: &'a HeaderMap) -> Result<Self, Problem> {
        let mut read = Self::default();
        for (name, value) in headers {
            let Some(short) = name.as_str().strip_prefix("rondo-") else { continue };
            let place = match short {
                "r" => &mut read.r,
                "w" => &mut read.w,
                "quorum" => &mut read.quorum,
                "timeout" => &mut read.timeout,
                "context" => &mut read.context,
                "ttl" => &mut read.ttl,
                _ if short.starts_with("meta-") => continue,
                _ => return Err(unknown(name, value)),
            };
            let shown = || String::from_utf8_lossy(value.as_bytes()).into_owned();
            let text = value.to_str().map_err(|_| Problem::parameter(&title(name), &shown(), "visible ASCII"))?;
            if text.is_empty() {
                read.has_empty_context |= short == "context";
                continue;
            }
            if place.replace(text).is_some() {
                return Err(Problem::parameter(&title(name), text, "a single header with this name"));
            }
        }
        Ok(read)
    }

    /// Refuses headers that have no meaning for a listing.
    pub(crate) fn of_listing(self) -> Result<Self, Problem> {
        match self.w {
            Some(w) => Err(Problem::parameter("Rondo-W", w, "Rondo-R, Rondo-Quorum and Rondo-Timeout on a listing")),
            None => self.of_many_keys(),
        }
    }

    /// Refuses headers that only a request on a single key can have.
    pub(crate) fn of_many_keys(self) -> Result<Self, Problem> {
        match [("Rondo-Context", self.context), ("Rondo-Ttl", self.ttl)].into_iter().find(|(_, value)| value.is_some())
        {
            Some((name, value)) => {
                let allowed = format!("{name} on a request for one key");
                Err(Problem::parameter(name, value.unwrap_or_default(), allowed))
            }
            None => Ok(self),
        }
    }

    /// Combines headers, parameters and the bucket's defaults.
    pub(crate) fn request_options(
        &self,
        query: &Query<'_>,
        bucket: &Bucket,
        limits: &HttpLimits,
    ) -> Result<RequestOptions, Problem> {
        let r = level(bucket, LevelUse::Read, ("Rondo-R", self.r), ("r", query.get("r")))?;
        let w = level(bucket, LevelUse::Write, ("Rondo-W", self.w), ("w", query.get("w")))?;

        let kind = either(("Rondo-Quorum", self.quorum), ("quorum", query.get("quorum")), quorum_kind, PartialEq::eq)?;
        let quorum = match kind {
            _ if bucket.is_linearizable() => QuorumKind::Strict,
            Some((_, kind)) => kind,
            // R + W > N holds only among the replicas.
            None if r.is_strong || w.is_strong => QuorumKind::Strict,
            None => bucket.quorum,
        };

        let bounded = |text: &str| timeout(text, limits.timeout_max_ms);
        let timeout =
            either(("Rondo-Timeout", self.timeout), ("timeout", query.get("timeout")), bounded, PartialEq::eq)?;
        let ttl = either(("Rondo-Ttl", self.ttl), ("ttl", query.get("ttl")), parse_ttl, PartialEq::eq)?;
        Ok(RequestOptions {
            is_settled: false,
            preferred_r: None,
            r: r.level,
            w: w.level,
            quorum,
            timeout: timeout.map_or(Duration::from_millis(limits.timeout_default_ms), |(_, timeout)| timeout),
            ttl: ttl.map_or(bucket.ttl, |(_, ttl)| ttl).map(Expiration::from),
        })
    }

    /// Refuses `Rondo-Ttl` on a request that stores nothing. The routes of such requests do not have the parameter
    /// `ttl`.
    pub(crate) fn refuse_ttl(&self) -> Result<(), Problem> {
        match self.ttl {
            Some(ttl) => Err(Problem::parameter("Rondo-Ttl", ttl, "Rondo-Ttl on PUT, POST and PATCH only")),
            None => Ok(()),
        }
    }
}

/// The R or W with which a request runs.
struct ChosenLevel {
    level: ConsistencyLevel,
    /// Whether the client has asked for `strong`.
    is_strong: bool,
}

/// Reads R or W. The default is that of the bucket.
fn level(
    bucket: &Bucket,
    usage: LevelUse,
    header: (&'static str, Option<&str>),
    parameter: (&'static str, Option<&str>),
) -> Result<ChosenLevel, Problem> {
    let parse = |text: &str| {
        let requested = text.parse().map_err(|_| bucket.allowed_levels(usage))?;
        Ok(ChosenLevel { level: bucket.level(requested, usage)?, is_strong: requested == RequestedLevel::Strong })
    };
    let same = |one: &ChosenLevel, other: &ChosenLevel| one.level.is_equivalent(other.level, bucket.n);

    Ok(match (either(header, parameter, parse, same)?, usage) {
        (Some((_, chosen)), _) => chosen,
        (None, LevelUse::Read) => ChosenLevel { level: bucket.r, is_strong: false },
        (None, LevelUse::Write) => ChosenLevel { level: bucket.w, is_strong: false },
    })
}

fn parse_ttl(text: &str) -> Result<Option<Ttl>, String> {
    if rondo_text::is_word(text, NO_TTL) {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error: TtlError| format!("{error}; or {NO_TTL}"))
}

fn quorum_kind(text: &str) -> Result<QuorumKind, String> {
    match &*rondo_text::word(text) {
        "strict" => Ok(QuorumKind::Strict),
        "sloppy" => Ok(QuorumKind::Sloppy),
        _ => Err("strict, sloppy".into()),
    }
}

/// Reads an option from a header or from the query parameter with the same meaning, each given with its name. Both may
/// be sent if they mean the same.
fn either<T>(
    header: (&'static str, Option<&str>),
    parameter: (&'static str, Option<&str>),
    parse: impl Fn(&str) -> Result<T, String>,
    same: impl Fn(&T, &T) -> bool,
) -> Result<Option<(&'static str, T)>, Problem> {
    let read = |(name, text): (&'static str, Option<&str>)| {
        let parsed = text.map(|text| parse(text).map_err(|allowed| Problem::parameter(name, text, allowed)));
        parsed.transpose()
    };
    match (read(header)?, read(parameter)?) {
        (Some(one), Some(other)) if !same(&one, &other) => {
            let value = parameter.1.unwrap_or_default();
            let detail = format!("{}: {value:?} contradicts the header {}", parameter.0, header.0);
            let allowed = header.1.unwrap_or_default();
            Err(Problem::new(Kind::BadParameter, detail).naming(parameter.0, value).allowing(allowed))
        }
        (_, Some(value)) => Ok(Some((parameter.0, value))),
        (value, None) => Ok(value.map(|value| (header.0, value))),
    }
}

fn timeout(text: &str, max_ms: u64) -> Result<Duration, String> {
    let timeout = rondo_text::duration(text);
    let allowed = || format!("1ms to {max_ms}ms, such as 250ms or 2s (units: ms, s, m, h)");
    timeout.filter(|timeout| (1..=max_ms.into()).contains(&timeout.as_millis())).ok_or_else(allowed)
}

/// The name of a header in its usual spelling: `Rondo-Meta-X` for `rondo-meta-x`.
pub(crate) fn title(name: &HeaderName) -> String {
    let words: Vec<String> = name.as_str().split('-').map(capitalized).collect();
    words.join("-")
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map(|first| first.to_ascii_uppercase().to_string() + letters.as_str()).unwrap_or_default()
}

fn unknown(name: &HeaderName, value: &HeaderValue) -> Problem {
    const ALLOWED: &str = "Rondo-R, Rondo-W, Rondo-Quorum, Rondo-Context, Rondo-Timeout, Rondo-Ttl, Rondo-Meta-…";
    let name = title(name);
    let detail = format!("{name} is not a request header; allowed: {ALLOWED}");
    let value: String = String::from_utf8_lossy(value.as_bytes()).chars().take(100).collect();
    Problem::new(Kind::BadParameter, detail).naming(&name, &value).allowing(ALLOWED)
}

/// Refuses `Rondo-Meta-…` on a request that stores no value.
pub(crate) fn refuse_metadata(headers: &HeaderMap) -> Result<(), Problem> {
    match headers.iter().find(|(name, _)| name.as_str().starts_with("rondo-meta-")) {
        Some((name, value)) => {
            let value = String::from_utf8_lossy(value.as_bytes());
            Err(Problem::parameter(&title(name), &value, "Rondo-Meta-… on PUT and POST only"))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::query::SupportedParams;
    use serde_json::Value;

    const PARAMS: SupportedParams =
        SupportedParams { values: &["r", "w", "quorum", "timeout", "ttl", "siblings", "sibling"], flags: &[] };

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        pairs.iter().map(|&(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value))).collect()
    }

    fn choose(pairs: &[(&'static str, &'static str)], query: &str) -> Result<RequestOptions, Problem> {
        let query = Query::parse(Some(query), &PARAMS)?;
        RondoHeaders::read(&headers(pairs))?.request_options(&query, &Bucket::default(), &HttpLimits::default())
    }

    fn refused<T: std::fmt::Debug>(result: Result<T, Problem>) -> Value {
        let problem = result.unwrap_err();
        assert_eq!(problem.kind().parts().0, 400, "{problem:?}");
        serde_json::from_slice(&problem.json("-")).unwrap()
    }

    #[test]
    fn the_bucket_decides_what_the_request_does_not() {
        let options = choose(&[("rondo-r", "")], "").unwrap();
        let (r, w, timeout) = (ConsistencyLevel::Quorum, ConsistencyLevel::Quorum, Duration::from_secs(5));
        assert_eq!(
            options,
            RequestOptions {
                r,
                preferred_r: None,
                w,
                quorum: QuorumKind::Strict,
                timeout,
                ttl: None,
                is_settled: false
            }
        );
        let bucket = Bucket { ttl: Ttl::new(60).ok(), ..Bucket::default() };
        let with = |text| {
            let query = Query::parse(Some(text), &PARAMS).unwrap();
            RondoHeaders::default()
                .request_options(&query, &bucket, &HttpLimits::default())
                .unwrap()
                .ttl
                .map(|expiration| expiration.ttl.seconds())
        };
        assert_eq!((with(""), with("ttl=1h"), with("ttl=1")), (Some(60), Some(3_600), Some(1)));
        assert_eq!(with("ttl=none"), None);
    }

    #[test]
    fn headers_and_parameters_mean_the_same() {
        let by_header = choose(&[("rondo-w", "3"), ("rondo-r", "one"), ("rondo-timeout", "250ms")], "").unwrap();
        assert_eq!(by_header, choose(&[], "w=3&r=one&timeout=250ms&quorum=strict").unwrap());
        assert_eq!(by_header, choose(&[("rondo-w", "3")], "w=3&r=one&timeout=250ms").unwrap());
        assert_eq!((by_header.w, by_header.timeout), (ConsistencyLevel::Count(3), Duration::from_millis(250)));
    }

    #[test]
    fn a_strong_request_counts_only_replicas_unless_it_asks_for_fallbacks() {
        let bucket = Bucket { w: ConsistencyLevel::One, quorum: QuorumKind::Sloppy, ..Bucket::default() };
        let options = |text| {
            let query = Query::parse(Some(text), &PARAMS).unwrap();
            let options = RondoHeaders::default().request_options(&query, &bucket, &HttpLimits::default()).unwrap();
            format!("{} {} {:?}", options.r, options.w, options.quorum)
        };
        assert_eq!(options("r=quorum"), "quorum one Sloppy");
        assert_eq!(options("r=strong"), "all one Strict");
        assert_eq!(options("w=strong"), "quorum quorum Strict");
        assert_eq!(options("w=strong&quorum=sloppy"), "quorum quorum Sloppy");
    }

    #[test]
    fn disagreement_names_the_parameter() {
        let shown = refused(choose(&[("rondo-w", "2")], "w=3"));
        assert_eq!((shown["parameter"].as_str(), shown["value"].as_str()), (Some("w"), Some("3")));
        assert!(choose(&[("rondo-timeout", "1s")], "timeout=1000ms").is_ok());
        assert!(choose(&[("rondo-ttl", "3600")], "ttl=1h").is_ok());
        for (header, parameter) in [("one", "w=1"), ("2", "w=quorum"), ("all", "w=3")] {
            assert!(choose(&[("rondo-w", header)], parameter).is_ok(), "{header} {parameter}");
        }
        assert_eq!(refused(choose(&[("rondo-w", "local-quorum")], "w=quorum"))["parameter"], "w");
        assert_eq!(refused(choose(&[("rondo-ttl", "60")], "ttl=1h"))["parameter"], "ttl");
    }

    #[test]
    fn bad_values_name_the_header_or_parameter_as_sent() {
        for (header, value, name) in [
            ("rondo-r", "4", "Rondo-R"),
            ("rondo-r", "each-quorum", "Rondo-R"),
            ("rondo-w", "0", "Rondo-W"),
            ("rondo-w", "two", "Rondo-W"),
            ("rondo-quorum", "loose", "Rondo-Quorum"),
            ("rondo-timeout", "0s", "Rondo-Timeout"),
            ("rondo-timeout", "61s", "Rondo-Timeout"),
            ("rondo-timeout", "5", "Rondo-Timeout"),
            ("rondo-ttl", "0", "Rondo-Ttl"),
            ("rondo-ttl", "250ms", "Rondo-Ttl"),
            ("rondo-ttl", "3651d", "Rondo-Ttl"),
        ] {
            let shown = refused(choose(&[(header, value)], ""));
            assert_eq!((shown["parameter"].as_str(), shown["value"].as_str()), (Some(name), Some(value)));
            assert!(shown["allowed"].is_string());
            let parameter = header.trim_start_matches("rondo-");
            assert_eq!(refused(choose(&[], &format!("{parameter}={value}")))["parameter"], parameter);
        }
    }

    #[test]
    fn misspelt_and_repeated_headers_are_refused() {
        let shown = refused(choose(&[("rondo-qourum", "strict")], ""));
        assert_eq!((shown["parameter"].as_str(), shown["value"].as_str()), (Some("Rondo-Qourum"), Some("strict")));
        let mut twice = headers(&[("rondo-w", "1")]);
        twice.append("rondo-w", HeaderValue::from_static("1"));
        assert_eq!(refused(RondoHeaders::read(&twice))["parameter"], "Rondo-W");
        assert!(RondoHeaders::read(&headers(&[("rondo-meta-x", "y")])).is_ok());
    }

    #[test]
    fn timeouts_are_digits_and_a_unit() {
        for (text, ms) in [("1ms", 1), ("2s", 2_000), ("1m", 60_000), ("1h", 3_600_000)] {
            assert_eq!(timeout(text, u64::MAX), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "0ms", "ms", "1", "+1s", "1s1", "1,5s", "1M", "99999999999999999999s", "9999999999999999999h"]
        {
            assert!(timeout(text, u64::MAX).is_err(), "{text}");
        }
    }

    #[test]
    fn what_counts_is_strict_or_sloppy_and_what_has_no_place_is_refused() {
        assert_eq!(choose(&[("rondo-quorum", "sloppy")], "").unwrap().quorum, QuorumKind::Sloppy);
        assert_eq!(choose(&[], "quorum=sloppy").unwrap().quorum, QuorumKind::Sloppy);
        assert_eq!(refused(choose(&[], "quorum=loose"))["parameter"], "quorum");
        assert_eq!(
            refused(RondoHeaders { ttl: Some("60"), ..RondoHeaders::default() }.refuse_ttl())["parameter"],
            "Rondo-Ttl"
        );
        let shown = refused(refuse_metadata(&headers(&[("rondo-meta-x", "1")])));
        assert_eq!((shown["parameter"].as_str(), shown["value"].as_str()), (Some("Rondo-Meta-X"), Some("1")));
    }
}
