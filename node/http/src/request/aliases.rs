//! Translates other spellings of the `Rondo-…` headers, so that handlers see only Rondo's own.
//!
//! Earlier releases ignored these headers, so programs may send them with any value and on any route. One that the handler
//! would refuse is therefore not translated, but is a [`Mistake`].

mod names;

use http::request::Parts;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use rondo_ring::ClusterVersion;

use crate::mistake::{Mistake, Mistakes};
use crate::problem::Problem;
use crate::request::metadata::metadata;
use crate::request::params::{NO_TTL, RondoHeaders, title};
use crate::request::path;
use crate::request::query::Query;
use crate::routes::route::{Found, Route};
use crate::routes::table::Handler;
use crate::state::HttpState;
use names::Meaning;

/// Length of a cluster id in hex digits. Gateways may route by a name in `X-Rondo-Cluster`.
const CLUSTER_ID_DIGITS: usize = 32;
/// Maximum length of a header's name in a warning, and of `X-Rondo-By`.
const NAME_BYTES_MAX: usize = 64;

/// What to send instead of a header that cannot be obeyed.
type Advice = String;

struct Translation<'a> {
    state: &'a HttpState,
    parts: &'a Parts,
    found: Found,
    route: &'static Route,
    /// The `Rondo-…` headers that the aliases so far stand for.
    added: HeaderMap,
}

/// Adds the `Rondo-…` header for each alias that can be obeyed, and notes a mistake for each other one.
pub(crate) fn translate(state: &HttpState, parts: &mut Parts, found: Found) {
    let Ok(route) = found.route(parts.uri.path()) else { return };
    let sent = parts.headers.iter().filter(|(_, value)| !value.is_empty());
    let mut aliases =
        Vec::from_iter(sent.filter_map(|(name, value)| Some((Meaning::of(name, &parts.method)?, name, value))));
    aliases.sort_by_key(|(meaning, ..)| *meaning);

    let mut translation = Translation { state, parts, found, route, added: HeaderMap::new() };
    let mut mistakes = Vec::new();
    for (meaning, name, value) in aliases {
        // Clients often send the same headers with every request. Only those on data can be misled by that.
        if let Err(advice) = translation.add(meaning, value)
            && route.is_of_data()
        {
            let name = title(name).chars().take(NAME_BYTES_MAX).collect();
            mistakes.push(match meaning {
                Meaning::S3Metadata(_) | Meaning::CopySource => Mistake::IgnoredS3Header { name, advice },
                _ => Mistake::IgnoredHeader { name, advice },
            });
        }
    }
    let Translation { added, .. } = translation;
    parts.headers.extend(added);
    for mistake in mistakes {
        Mistakes::add(&mut parts.extensions, mistake);
    }
}

impl Translation<'_> {
    fn add(&mut self, meaning: Meaning<'_>, value: &HeaderValue) -> Result<(), Advice> {
        let option = meaning.option();
        if let Meaning::Standard(name) = meaning {
            return if self.parts.headers.contains_key(name) { Ok(()) } else { Err("omit the X- prefix".into()) };
        }
        if meaning == Meaning::CopySource {
            return Err("Rondo stores the body of the request, so read the source and send its value".into());
        }

        let own = HeaderName::try_from(format!("rondo-{option}")).map_err(|error| error.to_string())?;
        if self.is_overridden(meaning, &own) || self.is_irrelevant(option) {
            return Ok(());
        }
        self.check_route(option)?;
        if let Meaning::Similar(_) | Meaning::S3Metadata(_) = meaning {
            return Err(format!("send {} instead", title(&own)));
        }
        let value = if matches!(option, "r" | "w") { level(value) } else { value.clone() };
        match self.added.get(&own) {
            Some(earlier) if *earlier == value => return Ok(()),
            Some(_) => return Err(format!("it conflicts with another header, so send only {}", title(&own))),
            None => self.check_value(option, &own, &value)?,
        }
        self.added.insert(own, value);
        Ok(())
    }

    /// Whether the request also sets the option in Rondo's own way.
    fn is_overridden(&self, meaning: Meaning<'_>, own: &HeaderName) -> bool {
        let has_header = |name: &str| self.parts.headers.get_all(name).iter().any(|value| !value.is_empty());
        let mut parameters =
            self.parts.uri.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
        let has_parameter = parameters.any(|(name, _)| name == meaning.option());
        let has_prefixed = !matches!(meaning, Meaning::Prefixed(_)) && has_header(&format!("x-{own}"));
        has_header(own.as_str()) || has_parameter || has_prefixed
    }

    /// Whether the request does nothing that the option could apply to.
    fn is_irrelevant(&self, option: &str) -> bool {
        let is_read = self.parts.method.is_safe();
        match option {
            "w" => is_read,
            "ttl" => is_read || self.parts.method == Method::DELETE,
            _ => false,
        }
    }

    /// Checks that the handler reads this option from a header.
    fn check_route(&self, option: &str) -> Result<(), Advice> {
        use Handler::{
            addToObject, batch, deleteObject, getObject, patchObject, postObject, putObject, transaction, watchBucket,
        };

        match (option, self.route.handler) {
            ("cluster" | "min-version" | "restoring", _) | ("timeout", transaction) => Ok(()),
            ("by", _) if !self.route.is_of_data() => Ok(()),
            (_, batch | transaction) => Err("use the fields of each line, such as w, ttl and context".into()),
            (_, watchBucket) => Err("a watch accepts only query parameters".into()),
            ("r" | "w" | "quorum" | "timeout", _) if self.route.is_of_data() => Ok(()),
            ("ttl", putObject | postObject | patchObject | addToObject) => Ok(()),
            ("context", getObject | putObject | patchObject | addToObject | deleteObject) => Ok(()),
            (_, putObject | postObject) if option.starts_with("meta-") => Ok(()),
            _ => Err("this request has no such option, so check the name or omit the header".into()),
        }
    }

    /// Checks that the handler would accept this value.
    fn check_value(&self, option: &str, own: &HeaderName, value: &HeaderValue) -> Result<(), Advice> {
        let text = value.to_str().unwrap_or_default();
        let require = |is_valid, what| if is_valid { Ok(()) } else { Err(format!("send {what} in {}", title(own))) };
        match option {
            "cluster" => {
                require(text.len() == CLUSTER_ID_DIGITS && u128::from_str_radix(text, 16).is_ok(), "a cluster id")
            }
            "min-version" => require(text.parse().map(ClusterVersion).is_ok(), "a number"),
            "restoring" => require(rondo_text::boolean(text).is_some(), "true or false"),
            "by" => require((1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains('\t'), "a short name"),
            "context" => require(self.is_context(text), "the context from a response for this key"),
            "ttl" if rondo_text::is_word(text, NO_TTL) => {
                let version = self.state.service().view().map(|view| view.cluster_version());
                require(version >= Some(ClusterVersion::RICH_UPDATES), "a duration")
            }
            _ => self.parse(own, value).map_err(|problem| problem.detail().to_owned()),
        }
    }

    fn is_context(&self, text: &str) -> bool {
        let key = path::key(self.found.rest(self.parts.uri.path())).ok();
        key.zip(self.state.service().tokens())
            .is_some_and(|(key, tokens)| tokens.open_with_seen_fields(&key, text).is_ok())
    }

    /// Reads the header as the handler would.
    fn parse(&self, own: &HeaderName, value: &HeaderValue) -> Result<(), Problem> {
        let mut headers = HeaderMap::from_iter([(own.clone(), value.clone())]);
        if own.as_str().starts_with("rondo-meta-") {
            // The limits are on all metadata together.
            headers.extend(self.parts.headers.clone());
            headers.extend(self.added.clone());
            return metadata(&headers, &headers).map(drop);
        }
        let bucket = self.found.bucket(self.parts.uri.path()).map(|name| self.state.service().bucket(&name));
        let bucket = bucket.unwrap_or_default();
        RondoHeaders::read(&headers)?.request_options(&Query::default(), &bucket, self.state.limits()).map(drop)
    }
}

/// Translates the levels of Cassandra and MongoDB that have an exact equivalent.
fn level(value: &HeaderValue) -> HeaderValue {
    match &*rondo_text::word(value.to_str().unwrap_or_default()) {
        "two" => HeaderValue::from_static("2"),
        "three" => HeaderValue::from_static("3"),
        "majority" => HeaderValue::from_static("quorum"),
        _ => value.clone(),
    }
}
