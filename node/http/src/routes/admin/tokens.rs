//! The routes that list, create, restore and revoke the cluster's access tokens.
//!
//! A token has a name, a secret that clients send with their requests, and a [`Grant`], which says what it allows. The
//! catalogue stores only a hash of the secret, so only the response that creates a token contains the secret.
//!
//! A grant has *scopes*, which are the kinds of request that it allows (`read`, `write`, `admin` and `backup`), and the
//! buckets to which they apply. A `RequestSender` is a stored token as the node knows it: its name and its grant.

use std::num::NonZeroU64;

use http::{HeaderValue, Response, StatusCode};
use rondo_api::backup::SavedToken;
use rondo_api::{AccessToken, AccessTokens, NewAccessToken};
use rondo_config::is_name;
use rondo_coordinator::TrafficLimits;
use rondo_ring::ClusterVersion;
use rondo_server::{Grant, RequestSender, Scope};
use rondo_storage::key::check_bucket;
use rondo_storage::store::Ttl;
use schemars::JsonSchema;
use serde::de::IntoDeserializer;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use crate::problem::{Kind, Problem};
use crate::request::json_body::{self, parse};
use crate::request::path;
use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::admin::buckets::failed;
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;

/// The form of a request for a new token, for the response to an invalid one.
const ALLOWED: &str = r#"{"name":text,"scopes":["read","write","admin"],"buckets":["app-*"],"expires":"90d","limits":{…},"single_keys":false}"#;
/// Maximum number of buckets or patterns in a token.
const BUCKETS_MAX: usize = 32;
/// Maximum length of their names together, in bytes.
const BUCKETS_BYTES_MAX: usize = 3_000;
/// Length of a secret that a client chooses. The hash function is fast, so a short secret could be guessed.
const CHOSEN_SECRET_BYTES: std::ops::RangeInclusive<usize> = 32..=256;
/// The number of random bytes in a secret that the node generates.
const RANDOM_SECRET_BYTES: usize = 20;
/// Length of the hash of a secret, as a backup stores it.
const HASH_HEX_DIGITS: usize = 64;
/// An error response quotes at most this many characters of an unknown name.
const QUOTED_CHARS_MAX: usize = 100;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WantedToken")]
#[schemars(extend("example" = {"name": "ci", "scopes": ["read", "write"], "buckets": ["app-*"], "expires": "90d"}))]
pub(crate) struct TokenRequest {
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    name: String,
    /// The secret, if the client chooses it.
    #[schemars(pattern("^[!-~]{32,256}$"))]
    token: Option<String>,
    #[serde(deserialize_with = "scopes")]
    #[schemars(with = "Vec<String>", length(min = 1), extend("items" = {"enum": ["read", "write", "admin", "backup"]}))]
    scopes: Vec<Scope>,
    /// Names of buckets. `*` at the end stands for any text. Default: all.
    #[schemars(length(min = 1, max = 32), inner(pattern(r"^([A-Za-z0-9_-][A-Za-z0-9._-]{0,200}(~grouped)?\*?|\*)$")))]
    buckets: Option<Vec<String>>,
    /// TTL, as in `Rondo-Ttl`.
    expires: Option<Value>,
    #[serde(default)]
    limits: Value,
    /// Allows no listings, queries, watches or deletes of many keys. Only with the scopes `read` and `write`.
    #[serde(default)]
    single_keys: bool,
}

/// Reads scopes in any letter case.
fn scopes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Scope>, D::Error> {
    let names = Vec::<String>::deserialize(deserializer)?;
    names.iter().map(|name| Scope::deserialize(rondo_text::word(name).into_deserializer())).collect()
}

/// `GET /v1/tokens`: all tokens, without their secrets.
pub(crate) async fn list(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let tokens = state.service().access().tokens().iter().map(|sender| describe_sender(sender)).collect();
    Ok(json(&AccessTokens { tokens }))
}

/// `POST /v1/tokens`: creates a token. Only this response contains its secret.
pub(crate) async fn create(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let body = json_body::read(state, parts, incoming).await?;
    let mut request = parse::<TokenRequest>(&body, ALLOWED)?;
    let chosen_secret = request.token.take();

    let now_s = state.service().wall_us() / 1_000_000;
    let (name, grant) = request.checked(now_s)?;
    check_cluster_version(state, &grant)?;

    match chosen_secret {
        Some(secret) => set_with_chosen_secret(state, name, secret, grant).await,
        None => create_with_random_secret(state, name, grant).await,
    }
}

async fn create_with_random_secret(state: &HttpState, name: String, grant: Grant) -> HandlerResult {
    let mut random = [0; RANDOM_SECRET_BYTES];
    if getrandom::fill(&mut random).is_err() {
        return Err(Problem::new(Kind::NotStored, "the system's random number generator failed"));
    }
    let secret = rondo_config::AccessToken::new(&random);

    let access = state.service().access();
    let is_created = access.create_token(&name, &secret, grant.clone()).await.map_err(|error| failed(&error))?;
    if !is_created {
        let detail = format!("the access token {name} already exists; revoke it first, or choose another name");
        return Err(Problem::new(Kind::TokenExists, detail));
    }

    let mut response = json(&NewAccessToken { token: secret.as_str().into(), properties: described(name, &grant) });
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// Creates or replaces the token of this name, with a secret that the client has chosen. The request is idempotent:
/// if nothing has to change, the status is 200 instead of 201.
async fn set_with_chosen_secret(state: &HttpState, name: String, secret: String, mut grant: Grant) -> HandlerResult {
    if !CHOSEN_SECRET_BYTES.contains(&secret.len()) || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Problem::parameter("token", "…", "32 to 256 random ASCII characters without spaces"));
    }

    let access = state.service().access();
    // Look for a token that already has this secret.
    if let Ok(existing) = access.sender(&secret) {
        if existing.name != name {
            let detail = format!("the access token {} already uses this secret", existing.name);
            return Err(Problem::new(Kind::TokenExists, detail));
        }

        // The token keeps its creation time, so that repeating the request does not count as a change.
        grant.created_s = existing.grant.created_s;
    }

    let token = rondo_config::AccessToken::given(&secret);
    let is_changed = access.set_token(&name, &token, grant.clone()).await.map_err(|error| failed(&error))?;

    let mut response = json(&NewAccessToken { token: secret, properties: described(name, &grant) });
    *response.status_mut() = if is_changed { StatusCode::CREATED } else { StatusCode::OK };
    Ok(response)
}

/// Refuses a token that a member of an earlier release would not understand.
fn check_cluster_version(state: &HttpState, grant: &Grant) -> Result<(), Problem> {
    if grant.scopes.contains(&Scope::Backup) && state.view()?.cluster_version() < ClusterVersion::BACKUP_SCOPE {
        return Err(Problem::parameter("scopes", "backup", "read, write and admin, until the upgrade is finished"));
    }
    if grant.single_keys && state.view()?.cluster_version() < ClusterVersion::SINGLE_KEY_TOKENS {
        return Err(Problem::parameter("single_keys", "true", "false, until the upgrade is finished"));
    }
    Ok(())
}

/// `POST /v1/admin/tokens`: restores a token from a backup. It never replaces a token, and the request is idempotent.
pub(crate) async fn restore(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let saved: SavedToken = parse(&json_body::read(state, parts, incoming).await?, "an access token from a backup")?;
    let (name, grant) = checked_saved(&saved)?;
    check_cluster_version(state, &grant)?;

    let access = state.service().access();
    let mut response = json(&described(name.clone(), &grant));

    // If the secret is already in use, the request succeeds only if the existing token is the same in every respect.
    // `saved()` is a token in the form in which a backup stores it.
    if let Some(existing) = access.tokens().iter().find(|existing| existing.saved().hash == saved.hash) {
        if existing.name != name || existing.grant != grant {
            return Err(different_token_exists(&existing.name));
        }
        return Ok(response);
    }

    let is_created = access.restore_token(&name, saved.hash, grant).await.map_err(|error| failed(&error))?;
    if !is_created {
        return Err(different_token_exists(&name));
    }
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

fn different_token_exists(name: &str) -> Problem {
    Problem::new(Kind::TokenExists, format!("a different access token named {name} already exists"))
}

/// Validates a token from a backup by the rules for a new token. It keeps its saved times and limits.
fn checked_saved(SavedToken { name, hash, grant }: &SavedToken) -> Result<(String, Grant), Problem> {
    let is_lower_hex = hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if hash.len() != HASH_HEX_DIGITS || !is_lower_hex {
        return Err(Problem::parameter("hash", "…", "64 lower-case hex digits"));
    }

    let grant = Grant::deserialize(grant).map_err(|error| Problem::new(Kind::BadRequest, format!("grant: {error}")))?;
    let Grant { scopes, buckets, created_s, expires_s, limits, single_keys } = grant;

    let request = TokenRequest {
        name: name.clone(),
        token: None,
        scopes,
        buckets: Some(buckets),
        expires: None,
        limits: Value::Null,
        single_keys,
    };
    let (name, grant) = request.checked(created_s)?;
    Ok((name, Grant { expires_s, limits, ..grant }))
}

/// `DELETE /v1/tokens/{name}`: revokes a token on every node. The header `Rondo-Unreached` names the regions in which
/// a member has not confirmed the revocation.
pub(crate) async fn revoke(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let view = state.view()?;
    let name = path::decode(rest)?;

    let revoked = state.service().access().revoke_token(&name).await.map_err(|error| failed(&error))?;
    let Some(confirmed_by) = revoked else {
        let name: String = name.chars().take(QUOTED_CHARS_MAX).collect();
        return Err(Problem::new(Kind::NoSuchToken, format!("there is no access token {name:?}")));
    };

    let topology = view.topology();
    let mut unreached = topology.regions();
    unreached.retain(|region| topology.members_in(region).any(|member| !confirmed_by.contains(&member.id)));
    let unreached = unreached.join(", ");

    let mut response = Response::default();
    if !unreached.is_empty()
        && let Ok(regions) = HeaderValue::from_bytes(unreached.as_bytes())
    {
        response.headers_mut().insert("rondo-unreached", regions);
    }
    *response.status_mut() = StatusCode::NO_CONTENT;
    Ok(response)
}

/// Parses and validates a request for a new token. This is the entry point for fuzzing.
pub(crate) fn wanted(body: &[u8], now_s: u64) -> Result<(String, Grant), Problem> {
    parse::<TokenRequest>(body, ALLOWED)?.checked(now_s)
}

impl TokenRequest {
    /// Validates the request, and returns the token's name and grant. `now_s` is the time in seconds since 1970.
    fn checked(self, now_s: u64) -> Result<(String, Grant), Problem> {
        let Self { name, mut scopes, buckets, expires, limits, single_keys, .. } = self;
        if !is_name(&name) {
            return Err(Problem::parameter("name", &name, "1 to 64 characters from A-Z a-z 0-9 . _ -"));
        }

        scopes.sort_unstable();
        scopes.dedup();
        if scopes.is_empty() {
            return Err(Problem::parameter("scopes", "[]", "one or more of read, write, admin, backup"));
        }

        // These scopes defeat `single_keys`: an administrator can create another token, and a backup has all keys.
        if single_keys && scopes.iter().any(|scope| matches!(scope, Scope::Admin | Scope::Backup)) {
            return Err(Problem::parameter("single_keys", "true", "only with the scopes read and write"));
        }

        let buckets = buckets.unwrap_or_else(|| vec!["*".into()]);
        check_bucket_patterns(&buckets, &scopes)?;

        let ttl = match expires {
            None | Some(Value::Null) => None,
            Some(value) => Some(parse_ttl(&value)?),
        };
        let limits = TrafficLimits::default().changed(&limits);
        let limits = limits.map_err(|allowed| Problem::parameter("limits", "", allowed))?;

        let expires_s = ttl.map(|ttl| now_s + u64::from(ttl.seconds()));
        Ok((name, Grant { scopes, buckets, created_s: now_s, expires_s, limits, single_keys }))
    }
}

/// Validates the list of buckets that a token with these scopes may use.
fn check_bucket_patterns(patterns: &[String], scopes: &[Scope]) -> Result<(), Problem> {
    if let Some(invalid) = patterns.iter().find(|pattern| !is_bucket_pattern(pattern)) {
        return Err(Problem::parameter("buckets", invalid, "bucket names; a trailing * matches any text"));
    }

    let bytes: usize = patterns.iter().map(String::len).sum();
    if patterns.is_empty() || patterns.len() > BUCKETS_MAX || bytes > BUCKETS_BYTES_MAX {
        let allowed = format!("1 to {BUCKETS_MAX} buckets, with names totalling at most {BUCKETS_BYTES_MAX} bytes");
        return Err(Problem::parameter("buckets", &patterns.len().to_string(), allowed));
    }

    let covers_all_buckets = patterns.iter().any(|pattern| pattern == "*");
    if scopes.contains(&Scope::Backup) && !covers_all_buckets {
        let allowed = "* with the scope backup, because a backup copies every bucket";
        return Err(Problem::parameter("buckets", &patterns.join(","), allowed));
    }
    Ok(())
}

/// Whether the text is a bucket name, a bucket name followed by `*`, or `*` alone.
fn is_bucket_pattern(text: &str) -> bool {
    let name = text.strip_suffix('*').unwrap_or(text);
    text == "*" || check_bucket(name).is_ok()
}

/// Parses `expires`, which is a text such as `"90d"` or a number of seconds.
fn parse_ttl(value: &Value) -> Result<Ttl, Problem> {
    let ttl = match value {
        Value::String(text) => text.parse().ok(),
        _ => value.as_u64().and_then(|seconds| Ttl::new(seconds).ok()),
    };
    ttl.ok_or_else(|| Problem::parameter("expires", &value.to_string(), "a TTL such as 90d, or null for no expiry"))
}

fn describe_sender(sender: &RequestSender) -> AccessToken {
    described(sender.name.clone(), &sender.grant)
}

/// A token as the API shows it, without its secret.
pub(crate) fn described(name: String, grant: &Grant) -> AccessToken {
    let time = |seconds: u64| rfc3339(seconds.saturating_mul(1_000_000));
    AccessToken {
        name,
        scopes: grant.scopes.iter().map(|scope| scope.name().into()).collect(),
        buckets: grant.buckets.clone(),
        created: time(grant.created_s),
        expires: grant.expires_s.map(time),
        requests_per_second: grant.limits.requests_per_second.map(NonZeroU64::get),
        bytes_per_second: grant.limits.bytes_per_second.map(NonZeroU64::get),
        value_bytes: grant.limits.value_bytes.map(NonZeroU64::get),
        single_keys: grant.single_keys,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checked(body: &str) -> Result<(String, Grant), Problem> {
        parse::<TokenRequest>(body.as_bytes(), ALLOWED)?.checked(1_000)
    }

    #[test]
    fn a_token_has_scopes_buckets_and_a_ttl() {
        let (name, grant) = checked(r#"{"name":"ci","scopes":["write","read","read"],"expires":"1m"}"#).unwrap();
        assert_eq!((&*name, &grant.scopes[..]), ("ci", &[Scope::Read, Scope::Write][..]));
        assert_eq!((&grant.buckets[..], grant.expires_s), (&["*".to_owned()][..], Some(1_060)));
        let (_, limited) =
            checked(r#"{"name":"ci","scopes":["read"],"buckets":["a-*","b"],"expires":null,"limits":{"requests_per_second":5}}"#)
                .unwrap();
        assert!(limited.expires_s.is_none() && limited.limits.requests_per_second.is_some());
    }

    #[test]
    fn what_is_wrong_is_named() {
        for (body, named) in [
            (r#"{"name":"a b","scopes":["read"]}"#, "name"),
            (r#"{"name":"a","scopes":[]}"#, "scopes"),
            (r#"{"name":"a","scopes":["read","admin"],"single_keys":true}"#, "single_keys"),
            (r#"{"name":"a","scopes":["read"],"buckets":["a*b"]}"#, "buckets"),
            (r#"{"name":"a","scopes":["read"],"buckets":[]}"#, "buckets"),
            (r#"{"name":"a","scopes":["read"],"expires":"1y"}"#, "expires"),
            (r#"{"name":"a","scopes":["read"],"limits":{"value_bytes":0}}"#, "limits"),
        ] {
            let problem: Value = serde_json::from_slice(&checked(body).unwrap_err().json("-")).unwrap();
            assert_eq!(problem["parameter"], named, "{body}");
        }
        for body in [r#"{"name":"a"}"#, r#"{"name":"a","scopes":["all"]}"#, r#"{"name":"a","scopes":["read"],"x":1}"#] {
            assert_eq!(checked(body).unwrap_err().kind(), Kind::BadRequest, "{body}");
        }
    }
}
