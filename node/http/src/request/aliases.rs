//! Translates other spellings of the `Rondo-…` headers, so that handlers see only Rondo's own.
//!
//! An *alias* is a header such as `X-Rondo-W` or `Write-Quorum`. It stands for an *option*, here `w`, whose *canonical*
//! header is `Rondo-W`. `names` recognises aliases. The router calls [`translate`] before it checks a request.
//!
//! Earlier releases ignored these headers, so programs may send them with any value and on any route, and must keep
//! working. An alias is therefore translated only if the handler would accept the result. Otherwise it is a
//! [`Mistake`]: the client gets a warning, and only a strict bucket refuses the request.
//!
//! So an alias is translated, skipped without a warning, or a mistake. `HeaderMeaning` says what kind of alias it is:
//!
//! | header | `HeaderMeaning` | result |
//! |---|---|---|
//! | `X-Rondo-W: 2` | `Prefixed` | `Rondo-W: 2` |
//! | `Write-Quorum: majority` | `Quorum` | `Rondo-W: quorum` |
//! | a consistency level | `Level` | `Rondo-R` on a read, `Rondo-W` on a write |
//! | `Write-Quorum: 2` on a GET, or beside `Rondo-W` | `Quorum` | skipped: it could have no effect |
//! | `Write-Quorum: many` | `Quorum` | a mistake: the value is invalid |
//! | `Max-Age: 60` | `Similar` | never translated: the name only resembles an option |
//! | `X-If-Match` | `Standard` | never translated |
//! | `x-amz-meta-…`, `x-amz-copy-source` | `S3Metadata`, `CopySource` | never translated |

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
use crate::routes::route::{Route, RouteMatch};
use crate::routes::table::Handler;
use crate::state::HttpState;
use names::HeaderMeaning;

/// Length of a cluster id in hex digits. Any other value of `X-Rondo-Cluster` is not translated, because it may be a
/// name by which a gateway routes.
const CLUSTER_ID_DIGITS: usize = 32;
/// Maximum length of a header's name in a warning, and of `X-Rondo-By`.
const NAME_BYTES_MAX: usize = 64;

/// What to send instead of a header that cannot be obeyed.
type Advice = String;

/// The translation of one request's aliases.
struct Translation<'a> {
    state: &'a HttpState,
    parts: &'a Parts,
    /// The result of looking the request up in the route table. `bucket` and `rest` take the bucket and the key from
    /// the path.
    found: RouteMatch,
    route: &'static Route,
    /// The canonical headers for the aliases that have been translated so far.
    added: HeaderMap,
}

/// Adds the `Rondo-…` header for each alias that can be obeyed, and notes a mistake for each other one.
pub(crate) fn translate(state: &HttpState, parts: &mut Parts, found: RouteMatch) {
    let Ok(route) = found.route(parts.uri.path()) else { return };
    let aliases = aliases_by_precedence(parts);

    let mut translation = Translation { state, parts, found, route, added: HeaderMap::new() };
    let mut mistakes = Vec::new();
    for (meaning, name, value) in aliases {
        // Warn only on routes that read, write or watch keys (`is_of_data`). Clients often send the same headers with
        // every request, and elsewhere an ignored header cannot mislead them.
        if let Err(advice) = translation.add(meaning, value)
            && route.is_of_data()
        {
            mistakes.push(ignored_header(meaning, name, advice));
        }
    }

    let Translation { added, .. } = translation;
    parts.headers.extend(added);
    for mistake in mistakes {
        Mistakes::add(&mut parts.extensions, mistake);
    }
}

/// The aliases in a request that have a value, sorted by precedence: `Prefixed`, `Quorum`, `Level`, then the others.
fn aliases_by_precedence(parts: &Parts) -> Vec<(HeaderMeaning<'_>, &HeaderName, &HeaderValue)> {
    let mut aliases = Vec::new();
    for (name, value) in &parts.headers {
        if !value.is_empty()
            && let Some(meaning) = HeaderMeaning::of(name, &parts.method)
        {
            aliases.push((meaning, name, value));
        }
    }

    aliases.sort_by_key(|(meaning, ..)| *meaning);
    aliases
}

fn ignored_header(meaning: HeaderMeaning<'_>, name: &HeaderName, advice: Advice) -> Mistake {
    // `title` spells `write-quorum` as `Write-Quorum`.
    let name = title(name).chars().take(NAME_BYTES_MAX).collect();
    match meaning {
        HeaderMeaning::S3Metadata(_) | HeaderMeaning::CopySource => Mistake::IgnoredS3Header { name, advice },
        _ => Mistake::IgnoredHeader { name, advice },
    }
}

impl Translation<'_> {
    /// Translates one alias, and puts the result in `added`. Also returns `Ok` if the alias is skipped. An error means
    /// that the alias is a mistake.
    fn add(&mut self, meaning: HeaderMeaning<'_>, value: &HeaderValue) -> Result<(), Advice> {
        // These aliases have no `Rondo-…` header to be translated to.
        match meaning {
            // The request also has the standard header itself, so ignoring the alias is harmless.
            HeaderMeaning::Standard(name) if self.parts.headers.contains_key(name) => return Ok(()),
            HeaderMeaning::Standard(_) => return Err("omit the X- prefix".into()),
            HeaderMeaning::CopySource => {
                return Err("Rondo stores the body of the request, so read the source and send its value".into());
            }
            _ => {}
        }

        let option = meaning.option();
        let canonical = HeaderName::try_from(format!("rondo-{option}")).map_err(|error| error.to_string())?;
        if self.is_overridden(meaning, &canonical) || self.is_irrelevant(option) {
            return Ok(());
        }

        self.check_route(option)?;
        if let HeaderMeaning::Similar(_) | HeaderMeaning::S3Metadata(_) = meaning {
            return Err(format!("send {} instead", title(&canonical)));
        }

        let value = if matches!(option, "r" | "w") { translate_level(value) } else { value.clone() };
        // Rare: an earlier alias has set the same option. Its value stays.
        if let Some(earlier) = self.added.get(&canonical) {
            if *earlier == value {
                return Ok(());
            }
            return Err(format!("it conflicts with another header, so send only {}", title(&canonical)));
        }

        self.check_value(option, &canonical, &value)?;
        self.added.insert(canonical, value);
        Ok(())
    }

    /// Whether the request also sets the option in a way that takes precedence: by its canonical header, by a query
    /// parameter, or by `X-Rondo-…`.
    fn is_overridden(&self, meaning: HeaderMeaning<'_>, canonical: &HeaderName) -> bool {
        let query = self.parts.uri.query().unwrap_or_default();
        let mut parameters = query.split('&').filter_map(|pair| pair.split_once('='));
        let has_parameter = parameters.any(|(name, _)| name == meaning.option());

        // `X-Rondo-…` must not override itself.
        let is_prefixed = matches!(meaning, HeaderMeaning::Prefixed(_));
        let has_prefixed = !is_prefixed && self.has_header(&format!("x-{canonical}"));

        self.has_header(canonical.as_str()) || has_parameter || has_prefixed
    }

    /// Whether the request has this header with a value.
    fn has_header(&self, name: &str) -> bool {
        self.parts.headers.get_all(name).iter().any(|value| !value.is_empty())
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

    /// Checks that the handler reads this option from a header. The first arm that matches decides.
    fn check_route(&self, option: &str) -> Result<(), Advice> {
        use Handler::{
            addToObject, batch, deleteObject, getObject, patchObject, postObject, putObject, transaction, watchBucket,
        };

        match (option, self.route.handler) {
            // `cluster`, `min-version` and `restoring` apply on every route.
            ("cluster" | "min-version" | "restoring", _) | ("timeout", transaction) => Ok(()),
            // `Rondo-By` says who has asked for an administrative change, for the event history.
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
    fn check_value(&self, option: &str, canonical: &HeaderName, value: &HeaderValue) -> Result<(), Advice> {
        let text = value.to_str().unwrap_or_default();
        let (is_valid, expected) = match option {
            "cluster" => (is_cluster_id(text), "a cluster id"),
            "min-version" => (text.parse().map(ClusterVersion).is_ok(), "a number"),
            "restoring" => (rondo_text::boolean(text).is_some(), "true or false"),
            "by" => (is_short_name(text), "a short name"),
            "context" => (self.is_context(text), "the context from a response for this key"),
            "ttl" if rondo_text::is_word(text, NO_TTL) => (self.supports_no_ttl(), "a duration"),
            _ => return self.parse(canonical, value).map_err(|problem| problem.detail().to_owned()),
        };

        if is_valid { Ok(()) } else { Err(format!("send {expected} in {}", title(canonical))) }
    }

    /// Whether the cluster version is high enough for the TTL `none`.
    fn supports_no_ttl(&self) -> bool {
        self.state.service().view().is_some_and(|view| view.cluster_version() >= ClusterVersion::RICH_UPDATES)
    }

    /// Whether the text is a valid context for the key in the request's path.
    fn is_context(&self, text: &str) -> bool {
        // Clients get a context as an authenticated string that is tied to its key. `tokens` verifies and decodes such
        // strings, and has nothing to do with access tokens.
        let key = path::key(self.found.rest(self.parts.uri.path()));
        let tokens = self.state.service().tokens();
        match (key, tokens) {
            (Ok(key), Some(tokens)) => tokens.open_with_seen_fields(&key, text).is_ok(),
            _ => false,
        }
    }

    /// Reads the header as the handler would, only to see whether that fails.
    fn parse(&self, canonical: &HeaderName, value: &HeaderValue) -> Result<(), Problem> {
        let mut headers = HeaderMap::from_iter([(canonical.clone(), value.clone())]);

        if canonical.as_str().starts_with("rondo-meta-") {
            // The limits are on all metadata together.
            headers.extend(self.parts.headers.clone());
            headers.extend(self.added.clone());
            // The second argument is where to look for rare headers, which include `Rondo-Meta-…`.
            metadata(&headers, &headers)?;
            return Ok(());
        }

        // The other options, such as `w` and `ttl`, are checked against the bucket's properties and the node's limits.
        let bucket_name = self.found.bucket(self.parts.uri.path());
        let bucket = bucket_name.map(|name| self.state.service().bucket(&name)).unwrap_or_default();
        RondoHeaders::read(&headers)?.request_options(&Query::default(), &bucket, self.state.limits())?;
        Ok(())
    }
}

fn is_cluster_id(text: &str) -> bool {
    text.len() == CLUSTER_ID_DIGITS && u128::from_str_radix(text, 16).is_ok()
}

fn is_short_name(text: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&text.len()) && !text.contains('\t')
}

/// Translates the consistency levels of Cassandra and MongoDB that have an exact equivalent.
fn translate_level(value: &HeaderValue) -> HeaderValue {
    match &*rondo_text::word(value.to_str().unwrap_or_default()) {
        "two" => HeaderValue::from_static("2"),
        "three" => HeaderValue::from_static("3"),
        "majority" => HeaderValue::from_static("quorum"),
        _ => value.clone(),
    }
}
