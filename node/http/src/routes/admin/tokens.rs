//! `/v1/tokens`: the access tokens of the cluster.

use std::num::NonZeroU64;

use http::{HeaderValue, Response, StatusCode};
use rondo_api::backup::SavedToken;
use rondo_api::{AccessToken, AccessTokens, NewAccessToken};
use rondo_config::is_name;
use rondo_coordinator::TrafficLimits;
use rondo_ring::ClusterVersion;
use rondo_server::{Grant, Scope, Sender};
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

/// What the body of a request for a new token can be.
const ALLOWED: &str = r#"{"name":text,"scopes":["read","write","admin"],"buckets":["app-*"],"expires":"90d","limits":{…},"single_keys":false}"#;
/// Maximum number of buckets or patterns in a token.
const BUCKETS_MAX: usize = 32;
/// Maximum length of their names together, in bytes.
const BUCKETS_BYTES_MAX: usize = 3_000;
/// Length of a text that a client chooses. Its hash is fast, so a short one could be guessed.
const GIVEN_BYTES: std::ops::RangeInclusive<usize> = 32..=256;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "WantedToken")]
#[schemars(extend("example" = {"name": "ci", "scopes": ["read", "write"], "buckets": ["app-*"], "expires": "90d"}))]
pub(crate) struct Wanted {
    #[schemars(pattern("^[A-Za-z0-9._-]{1,64}$"))]
    name: String,
    /// The text, if the client chooses it.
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

/// `GET /v1/tokens`: all tokens, without their texts.
pub(crate) async fn list(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let tokens = state.service().access().tokens().iter().map(|sender| shown(sender)).collect();
    Ok(json(&AccessTokens { tokens }))
}

/// `POST /v1/tokens`: creates a token. Only this response has its text.
pub(crate) async fn create(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let sent = json_body::read(state, parts, incoming).await?;
    let mut wanted = parse::<Wanted>(&sent, ALLOWED)?;
    let given = wanted.token.take();
    let (name, grant) = wanted.checked(state.service().wall_us() / 1_000_000)?;
    check_version(state, &grant)?;
    if let Some(token) = given {
        return set(state, name, token, grant).await;
    }
    let mut random = [0; 20];
    let detail = "the system's random number generator failed";
    getrandom::fill(&mut random).map_err(|_| Problem::new(Kind::NotStored, detail))?;
    let token = rondo_config::AccessToken::new(&random);
    let created = state.service().access().create_token(&name, &token, grant.clone()).await;
    if !created.map_err(|error| failed(&error))? {
        let detail = format!("the access token {name} already exists; revoke it first, or choose another name");
        return Err(Problem::new(Kind::TokenExists, detail));
    }
    let mut response = json(&NewAccessToken { token: token.as_str().into(), properties: described(name, &grant) });
    *response.status_mut() = StatusCode::CREATED;
    Ok(response)
}

/// Gives the token of this name a text that the client has chosen, and these rights. The request can be repeated.
async fn set(state: &HttpState, name: String, token: String, mut grant: Grant) -> HandlerResult {
    if !GIVEN_BYTES.contains(&token.len()) || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Problem::parameter("token", "…", "32 to 256 random ASCII characters without spaces"));
    }
    let known = state.service().access().sender(&token).ok();
    if let Some(other) = known.as_ref().filter(|known| known.name != name) {
        return Err(Problem::new(
            Kind::TokenExists,
            format!("the access token {} already uses this secret", other.name),
        ));
    }
    grant.created_s = known.map_or(grant.created_s, |known| known.grant.created_s);
    let given = rondo_config::AccessToken::given(&token);
    let changed =
        state.service().access().set_token(&name, &given, grant.clone()).await.map_err(|error| failed(&error))?;
    let mut response = json(&NewAccessToken { token, properties: described(name, &grant) });
    *response.status_mut() = if changed { StatusCode::CREATED } else { StatusCode::OK };
    Ok(response)
}

/// Refuses a token that a member of an earlier release would not understand.
fn check_version(state: &HttpState, grant: &Grant) -> Result<(), Problem> {
    if grant.scopes.contains(&Scope::Backup) && state.view()?.cluster_version() < ClusterVersion::BACKUP_SCOPE {
        return Err(Problem::parameter("scopes", "backup", "read, write and admin, until the upgrade is finished"));
    }
    if grant.single_keys && state.view()?.cluster_version() < ClusterVersion::SINGLE_KEY_TOKENS {
        return Err(Problem::parameter("single_keys", "true", "false, until the upgrade is finished"));
    }
    Ok(())
}

/// `POST /v1/admin/tokens`: brings back a token of a backup. It replaces none, and the request can be repeated.
pub(crate) async fn restore(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let saved: SavedToken = parse(&json_body::read(state, parts, incoming).await?, "an access token from a backup")?;
    let (name, grant) = checked_saved(&saved)?;
    check_version(state, &grant)?;
    let (service, mut response) = (state.service(), json(&described(name.clone(), &grant)));
    let exists =
        |name: &str| Problem::new(Kind::TokenExists, format!("a different access token named {name} already exists"));
    if let Some(known) = service.access().tokens().iter().find(|known| known.saved().hash == saved.hash) {
        return if known.name == name && known.grant == grant { Ok(response) } else { Err(exists(&known.name)) };
    }
    let created = service.access().restore_token(&name, saved.hash, grant).await.map_err(|error| failed(&error))?;
    *response.status_mut() = StatusCode::CREATED;
    if created { Ok(response) } else { Err(exists(&name)) }
}

/// Applies the rules for a new token, but keeps the times.
fn checked_saved(SavedToken { name, hash, grant }: &SavedToken) -> Result<(String, Grant), Problem> {
    if hash.len() != 64 || !hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
        return Err(Problem::parameter("hash", "…", "64 lower-case hex digits"));
    }
    let grant = Grant::deserialize(grant).map_err(|error| Problem::new(Kind::BadRequest, format!("grant: {error}")))?;
    let Grant { scopes, buckets, created_s, expires_s, limits, single_keys } = grant;
    let (name, buckets) = (name.clone(), Some(buckets));
    let wanted = Wanted { name, token: None, scopes, buckets, expires: None, limits: Value::Null, single_keys };
    wanted.checked(created_s).map(|(name, grant)| (name, Grant { expires_s, limits, ..grant }))
}

/// `DELETE /v1/tokens/{name}`: revokes a token on every node. Names the regions in which one has not confirmed that.
pub(crate) async fn revoke(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let view = state.view()?;
    let name = path::decode(rest)?;
    let revoked = state.service().access().revoke_token(&name).await.map_err(|error| failed(&error))?;
    let Some(confirmed) = revoked else {
        let name: String = name.chars().take(100).collect();
        return Err(Problem::new(Kind::NoSuchToken, format!("there is no access token {name:?}")));
    };
    let mut unreached = view.topology().regions();
    unreached.retain(|region| view.topology().members_in(region).any(|member| !confirmed.contains(&member.id)));
    let mut response = Response::default();
    if let Some(regions) =
        HeaderValue::from_bytes(unreached.join(", ").as_bytes()).ok().filter(|regions| !regions.is_empty())
    {
        response.headers_mut().insert("rondo-unreached", regions);
    }
    *response.status_mut() = StatusCode::NO_CONTENT;
    Ok(response)
}

/// The name and the rights of the token that a body asks for.
pub(crate) fn wanted(body: &[u8], now_s: u64) -> Result<(String, Grant), Problem> {
    parse::<Wanted>(body, ALLOWED)?.checked(now_s)
}

impl Wanted {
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
        // An administrator could create another token, and a backup has all keys.
        if single_keys && scopes.iter().any(|scope| matches!(scope, Scope::Admin | Scope::Backup)) {
            return Err(Problem::parameter("single_keys", "true", "only with the scopes read and write"));
        }
        let buckets = buckets.unwrap_or_else(|| vec!["*".into()]);
        let is_pattern = |text: &&String| {
            let name = text.strip_suffix('*').unwrap_or(text);
            text.as_str() == "*" || check_bucket(name).is_ok()
        };
        if let Some(bad) = buckets.iter().find(|bucket| !is_pattern(bucket)) {
            return Err(Problem::parameter("buckets", bad, "bucket names; a trailing * matches any text"));
        }
        let bytes: usize = buckets.iter().map(String::len).sum();
        if buckets.is_empty() || buckets.len() > BUCKETS_MAX || bytes > BUCKETS_BYTES_MAX {
            let allowed = format!("1 to {BUCKETS_MAX} buckets, with names totalling at most {BUCKETS_BYTES_MAX} bytes");
            return Err(Problem::parameter("buckets", &buckets.len().to_string(), allowed));
        }
        if scopes.contains(&Scope::Backup) && !buckets.iter().any(|pattern| pattern == "*") {
            return Err(Problem::parameter(
                "buckets",
                &buckets.join(","),
                "* with the scope backup, because a backup copies every bucket",
            ));
        }
        let expiration = |value: Value| {
            let ttl = value.as_str().map_or_else(|| value.as_u64().map(Ttl::new), |text| Some(text.parse()));
            let refused =
                || Problem::parameter("expires", &value.to_string(), "a TTL such as 90d, or null for no expiry");
            ttl.and_then(Result::ok).ok_or_else(refused)
        };
        let expires = expires.filter(|value| !value.is_null()).map(expiration).transpose()?;
        let limits = TrafficLimits::default().changed(&limits);
        let limits = limits.map_err(|allowed| Problem::parameter("limits", "", allowed))?;
        let expires_s = expires.map(|ttl| now_s + u64::from(ttl.seconds()));
        Ok((name, Grant { scopes, buckets, created_s: now_s, expires_s, limits, single_keys }))
    }
}

fn shown(sender: &Sender) -> AccessToken {
    described(sender.name.clone(), &sender.grant)
}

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
        parse::<Wanted>(body.as_bytes(), ALLOWED)?.checked(1_000)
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
