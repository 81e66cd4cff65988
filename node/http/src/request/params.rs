//! The options of a request on objects: R, W, the kind of quorum, the timeout and the TTL.
//!
//! A client sets an option with a `Rondo-…` header or with the query parameter of the same meaning. A handler first
//! collects the headers as text in [`RondoHeaders`]. [`RondoHeaders::request_options`] then parses them together with
//! the parameters, and fills in the bucket's defaults.
//!
//! Requests on many keys, such as listings, then raise R with a method of `RequestOptions`. With N=3 and R=1:
//!
//! | method                  | the request reads from                                                             |
//! |-------------------------|------------------------------------------------------------------------------------|
//! | `with_a_majority`       | 2 replicas, or fails                                                               |
//! | `preferring_a_majority` | 2 replicas in a first attempt (`preferred`), and 1 if that fails                   |
//! | `for_follower`          | 2 replicas and no fallback if the bucket has a change feed, and otherwise 1        |

use std::time::Duration;

use http::header::HeaderName;
use http::{HeaderMap, HeaderValue};
use rondo_config::HttpLimits;
use rondo_coordinator::{Bucket, ConsistencyLevel, LevelUse, QuorumKind, RequestedLevel};
use rondo_storage::store::{Expiration, Ttl, TtlError};

use crate::problem::{Kind, Problem, excerpt};
use crate::request::query::Query;

/// The `ttl` that makes a value never expire. It overrides the value's earlier TTL and the bucket's default.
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
    /// Whether a context was sent, but is empty. In a linearizable bucket a context is a condition, so such a write is
    /// probably unconditional by mistake.
    pub(crate) has_empty_context: bool,
}

/// The options of a request. Those that it does not set come from its bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestOptions {
    pub(crate) r: ConsistencyLevel,
    /// A higher R that a listing or a read of many keys tries first. If that fails, it falls back to `r`.
    pub(crate) preferred_r: Option<ConsistencyLevel>,
    pub(crate) w: ConsistencyLevel,
    pub(crate) quorum: QuorumKind,
    pub(crate) timeout: Duration,
    /// The TTL of the value that the request stores.
    pub(crate) ttl: Option<Expiration>,
    /// Whether a read waits for its read repairs. See [`Self::for_follower`].
    pub(crate) waits_for_repairs: bool,
}

impl RequestOptions {
    /// Raises R to at least a majority, so that the result misses no write that a majority has acknowledged. If the
    /// bucket's W is counted by site, a majority of the client's site is enough.
    pub(crate) fn with_a_majority(self, bucket: &Bucket) -> Self {
        Self { r: self.r.at_least_quorum(bucket.n, bucket.w), preferred_r: None, ..self }
    }

    /// Like [`Self::with_a_majority`], for a read of the keys in one group. A group must be readable whenever a GET of
    /// one of its keys would succeed, so the majority is only preferred.
    pub(crate) fn preferring_a_majority(self, bucket: &Bucket) -> Self {
        let raised = self.with_a_majority(bucket);
        // There is no lower R to fall back to if the bucket is linearizable, or if R is a majority already.
        if bucket.is_linearizable() || raised.r.is_equivalent(self.r, bucket.n) {
            return raised;
        }
        Self { preferred_r: Some(raised.r), ..self }
    }

    /// The options for the first attempt, if there is a preferred R.
    pub(crate) fn preferred(self) -> Option<Self> {
        let r = self.preferred_r?;

        // Most of the time is left for the attempt with the ordinary R.
        let timeout = self.timeout / 4;
        Some(Self { r, preferred_r: None, quorum: QuorumKind::Strict, timeout, ..self })
    }

    /// The options for the reads of a *follower*: a client that keeps a copy of the bucket up to date with a watch.
    ///
    /// With a change feed, the follower reads a key once for each change, and keeps the result. No later event would
    /// correct a stale result from a fallback, or a value that is lost with the only replica that has it. So the reads
    /// need a strict majority, and wait for their repairs.
    pub(crate) fn for_follower(self, bucket: &Bucket) -> Self {
        // The bucket has no change feed.
        if bucket.keep_changes.is_none() {
            return self;
        }
        Self { quorum: QuorumKind::Strict, waits_for_repairs: true, ..self.with_a_majority(bucket) }
    }
}

/// Whether a request is a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Write,
    Read,
}

impl<'a> RondoHeaders<'a> {
    /// Collects the headers. Refuses one that is unknown or repeated, so that a misspelt option is not ignored.
    pub(crate) fn read(headers: &'a HeaderMap) -> Result<Self, Problem> {
        let mut collected = Self::default();
        for (name, value) in headers {
            let Some(option) = name.as_str().strip_prefix("rondo-") else { continue };
            let field = match option {
                "r" => &mut collected.r,
                "w" => &mut collected.w,
                "quorum" => &mut collected.quorum,
                "timeout" => &mut collected.timeout,
                "context" => &mut collected.context,
                "ttl" => &mut collected.ttl,
                _ if option.starts_with("meta-") => continue,
                _ => return Err(unknown_header(name, value)),
            };

            let Ok(text) = value.to_str() else {
                let shown = String::from_utf8_lossy(value.as_bytes());
                return Err(Problem::parameter(&title(name), &shown, "visible ASCII"));
            };
            if text.is_empty() {
                collected.has_empty_context |= option == "context";
                continue;
            }

            if field.is_some() {
                return Err(Problem::parameter(&title(name), text, "a single header with this name"));
            }
            *field = Some(text);
        }
        Ok(collected)
    }

    /// Returns the headers unchanged, or fails if one of them has no meaning for a listing.
    pub(crate) fn of_listing(self) -> Result<Self, Problem> {
        match self.w {
            Some(w) => Err(Problem::parameter("Rondo-W", w, "Rondo-R, Rondo-Quorum and Rondo-Timeout on a listing")),
            None => self.of_many_keys(),
        }
    }

    /// Returns the headers unchanged, or fails if one of them is only for a request on a single key.
    pub(crate) fn of_many_keys(self) -> Result<Self, Problem> {
        for (name, value) in [("Rondo-Context", self.context), ("Rondo-Ttl", self.ttl)] {
            if let Some(value) = value {
                return Err(Problem::parameter(name, value, format!("{name} on a request for one key")));
            }
        }
        Ok(self)
    }

    /// Combines headers, parameters and the bucket's defaults.
    pub(crate) fn request_options(
        &self,
        query: &Query<'_>,
        bucket: &Bucket,
        limits: &HttpLimits,
    ) -> Result<RequestOptions, Problem> {
        let sent_r = SentOption::new("Rondo-R", self.r, "r", query);
        let r = choose_level(sent_r, bucket, LevelUse::Read)?;

        let sent_w = SentOption::new("Rondo-W", self.w, "w", query);
        let w = choose_level(sent_w, bucket, LevelUse::Write)?;

        let sent_quorum = SentOption::new("Rondo-Quorum", self.quorum, "quorum", query);
        let quorum = match sent_quorum.parse(parse_quorum_kind, PartialEq::eq)? {
            _ if bucket.is_linearizable() => QuorumKind::Strict,
            Some(kind) => kind,
            // The level `strong` relies on R + W > N, so that reads and writes overlap. With fallbacks they may not.
            None if r.is_strong || w.is_strong => QuorumKind::Strict,
            None => bucket.quorum,
        };

        let sent_timeout = SentOption::new("Rondo-Timeout", self.timeout, "timeout", query);
        let timeout = sent_timeout.parse(|text| parse_timeout(text, limits.timeout_max_ms), PartialEq::eq)?;
        let timeout = timeout.unwrap_or(Duration::from_millis(limits.timeout_default_ms));

        // The bucket's TTL applies only if the client has sent no TTL. The word `none` parses as `Some(None)`.
        let sent_ttl = SentOption::new("Rondo-Ttl", self.ttl, "ttl", query);
        let ttl = sent_ttl.parse(parse_ttl, PartialEq::eq)?.unwrap_or(bucket.ttl);

        Ok(RequestOptions {
            r: r.level,
            preferred_r: None,
            w: w.level,
            quorum,
            timeout,
            ttl: ttl.map(Expiration::from),
            waits_for_repairs: false,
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

/// One option as the client has sent it: in a header, in the query parameter with the same meaning, in both, or not at
/// all.
#[derive(Clone, Copy)]
struct SentOption<'a> {
    header_name: &'static str,
    in_header: Option<&'a str>,
    parameter_name: &'static str,
    in_parameter: Option<&'a str>,
}

impl<'a> SentOption<'a> {
    fn new(
        header_name: &'static str,
        in_header: Option<&'a str>,
        parameter_name: &'static str,
        query: &'a Query<'_>,
    ) -> Self {
        Self { header_name, in_header, parameter_name, in_parameter: query.get(parameter_name) }
    }

    /// Parses the option, if it was sent. The header and the parameter may both be sent if they mean the same. The
    /// error of `parse_text` describes the values that are allowed.
    fn parse<T>(
        self,
        parse_text: impl Fn(&str) -> Result<T, String>,
        means_the_same: impl Fn(&T, &T) -> bool,
    ) -> Result<Option<T>, Problem> {
        let parse_named = |name, text| parse_text(text).map_err(|allowed| Problem::parameter(name, text, allowed));
        let from_header = self.in_header.map(|text| parse_named(self.header_name, text)).transpose()?;
        let from_parameter = self.in_parameter.map(|text| parse_named(self.parameter_name, text)).transpose()?;

        if let (Some(one), Some(other)) = (&from_header, &from_parameter)
            && !means_the_same(one, other)
        {
            return Err(self.contradiction());
        }
        Ok(from_parameter.or(from_header))
    }

    fn contradiction(self) -> Problem {
        let value = self.in_parameter.unwrap_or_default();
        let detail = format!("{}: {value:?} contradicts the header {}", self.parameter_name, self.header_name);
        let allowed = self.in_header.unwrap_or_default();
        Problem::new(Kind::BadParameter, detail).naming(self.parameter_name, value).allowing(allowed)
    }
}

/// The R or W with which a request runs.
struct ChosenLevel {
    level: ConsistencyLevel,
    /// Whether the client has asked for `strong`.
    is_strong: bool,
}

/// Parses R or W, or takes the bucket's if the client has sent none.
fn choose_level(sent: SentOption<'_>, bucket: &Bucket, usage: LevelUse) -> Result<ChosenLevel, Problem> {
    let parse = |text: &str| parse_level(text, bucket, usage);
    let means_the_same = |one: &ChosenLevel, other: &ChosenLevel| one.level.is_equivalent(other.level, bucket.n);
    if let Some(chosen) = sent.parse(parse, means_the_same)? {
        return Ok(chosen);
    }

    let level = match usage {
        LevelUse::Read => bucket.r,
        LevelUse::Write => bucket.w,
    };
    Ok(ChosenLevel { level, is_strong: false })
}

fn parse_level(text: &str, bucket: &Bucket, usage: LevelUse) -> Result<ChosenLevel, String> {
    let requested = text.parse().map_err(|_| bucket.allowed_levels(usage))?;
    // This checks the level against the bucket, and turns `strong` into an ordinary level.
    let level = bucket.level(requested, usage)?;
    Ok(ChosenLevel { level, is_strong: requested == RequestedLevel::Strong })
}

/// Returns `None` for [`NO_TTL`].
fn parse_ttl(text: &str) -> Result<Option<Ttl>, String> {
    if rondo_text::is_word(text, NO_TTL) {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|error: TtlError| format!("{error}; or {NO_TTL}"))
}

fn parse_quorum_kind(text: &str) -> Result<QuorumKind, String> {
    match &*rondo_text::word(text) {
        "strict" => Ok(QuorumKind::Strict),
        "sloppy" => Ok(QuorumKind::Sloppy),
        _ => Err("strict, sloppy".into()),
    }
}

fn parse_timeout(text: &str, max_ms: u64) -> Result<Duration, String> {
    match rondo_text::duration(text) {
        Some(timeout) if (1..=u128::from(max_ms)).contains(&timeout.as_millis()) => Ok(timeout),
        _ => Err(format!("1ms to {max_ms}ms, such as 250ms or 2s (units: ms, s, m, h)")),
    }
}

/// The name of a header in its usual spelling: `Rondo-Meta-X` for `rondo-meta-x`.
pub(crate) fn title(name: &HeaderName) -> String {
    let words: Vec<String> = name.as_str().split('-').map(capitalized).collect();
    words.join("-")
}

fn capitalized(word: &str) -> String {
    let mut letters = word.chars();
    let Some(first) = letters.next() else { return String::new() };
    first.to_ascii_uppercase().to_string() + letters.as_str()
}

fn unknown_header(name: &HeaderName, value: &HeaderValue) -> Problem {
    const ALLOWED: &str = "Rondo-R, Rondo-W, Rondo-Quorum, Rondo-Context, Rondo-Timeout, Rondo-Ttl, Rondo-Meta-…";

    let name = title(name);
    let detail = format!("{name} is not a request header; allowed: {ALLOWED}");
    let value = excerpt(&String::from_utf8_lossy(value.as_bytes()));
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
                waits_for_repairs: false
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
            assert_eq!(parse_timeout(text, u64::MAX), Ok(Duration::from_millis(ms)));
        }
        for text in ["", "0ms", "ms", "1", "+1s", "1s1", "1,5s", "1M", "99999999999999999999s", "9999999999999999999h"]
        {
            assert!(parse_timeout(text, u64::MAX).is_err(), "{text}");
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
