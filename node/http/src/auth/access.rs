//! Who may send which request. `docs/access.md` has the table.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{Extensions, HeaderMap, HeaderValue, Method, Request};
use rondo_server::{Readiness, Scope, Sender, TokenRefused};

use crate::auth::audit::AuditedRequest;
use crate::problem::{Kind, Problem};
use crate::request::path;
use crate::router::OBJECTS;
use crate::routes::bulk::watch::WATCHES;
use crate::routes::cluster::local::LOCAL;
use crate::routes::cluster::replicas::REPLICAS;
use crate::routes::console::{self, CONSOLE};
use crate::routes::kv::terraform::STATES;
use crate::state::HttpState;

/// Probes, and pages that say nothing about the cluster.
const OPEN: [&str; 5] = ["/", console::WITHOUT_SLASH, "/livez", "/readyz", "/openapi.json"];

const READ: &[Scope] = &[Scope::Read];
const WRITE: &[Scope] = &[Scope::Write];
const READ_AND_WRITE: &[Scope] = &[Scope::Read, Scope::Write];
const ADMIN: &[Scope] = &[Scope::Admin];

/// What the access token of a request must allow.
#[derive(Debug, PartialEq, Eq)]
enum Need {
    /// The request needs no token.
    Nothing,
    /// Any token will do. The handler may look at it more closely.
    Token,
    /// These scopes, for one bucket.
    Bucket(&'static [Scope], String),
    /// Changes of the cluster.
    Cluster,
    /// Copies of all data.
    Backups,
}

impl Need {
    fn of(method: &Method, path: &str) -> Self {
        let is_read = matches!(*method, Method::GET | Method::HEAD);
        let of_bucket = |rest: &str, scopes| match path::bucket(rest.split('/').next().unwrap_or_default()) {
            Ok(bucket) => Self::Bucket(scopes, bucket),
            // The handler refuses this name.
            Err(_) => Self::Token,
        };
        if let Some(rest) = path.strip_prefix(OBJECTS).or_else(|| path.strip_prefix(STATES)) {
            // A new lifetime can return the value, and an addition returns the sum.
            let is_both = *method == Method::PATCH || *method == Method::POST && rest.contains('/');
            of_bucket(
                rest,
                match (is_both, is_read) {
                    (true, _) => READ_AND_WRITE,
                    (false, true) => READ,
                    (false, false) => WRITE,
                },
            )
        } else if let Some(rest) = path.strip_prefix(WATCHES) {
            of_bucket(rest, READ)
        } else if let Some(rest) = path.strip_prefix(LOCAL).or_else(|| path.strip_prefix(REPLICAS)) {
            of_bucket(rest, ADMIN)
        } else if let Some(rest) = path.strip_prefix("/v1/buckets/") {
            of_bucket(rest, if is_read { READ } else { ADMIN })
        } else if path.strip_prefix("/v1/admin/backup").is_some_and(|rest| !rest.is_empty() || !is_read) {
            Self::Backups
        } else if path.starts_with("/v1/tokens")
            || path == "/v1/admin/log"
            || path.starts_with("/v1/admin/") && !is_read
        {
            Self::Cluster
        } else if OPEN.contains(&path) || path.starts_with(CONSOLE) {
            Self::Nothing
        } else {
            Self::Token
        }
    }
}

/// Who has sent a request. It has no sender if clients need no access tokens.
#[derive(Clone, Debug)]
pub(crate) struct Client(Option<Arc<Sender>>);

impl Client {
    pub(crate) const ANYONE: Self = Self(None);

    /// The client of a request that has passed [`check`].
    pub(crate) fn of(extensions: &Extensions) -> Self {
        Self(extensions.get().cloned())
    }

    pub(crate) fn sender(&self) -> Option<&Sender> {
        self.0.as_deref()
    }

    /// Whether the client may know where the backups are.
    pub(crate) fn sees_backups(&self) -> bool {
        self.sender().is_none_or(|sender| sender.grant.allows_backups())
    }

    /// Whether this is an access token that has no other request in flight.
    pub(crate) fn has_one_request(&self) -> bool {
        self.sender().is_some_and(|sender| sender.in_flight.requests.load(Ordering::Relaxed) <= 1)
    }

    /// Returns a 401 if the access token was revoked or has expired during a long request.
    pub(crate) fn confirm(&self, state: &HttpState) -> Result<(), Problem> {
        self.sender().map_or(Ok(()), |sender| state.service().confirm(sender)).map_err(invalid)
    }
}

/// Checks the access token of a request. `None` if clients need none, or not for this request.
pub(crate) fn check<B>(state: &HttpState, request: &Request<B>) -> Result<Option<Arc<Sender>>, Problem> {
    if !state.service().requires_tokens() {
        return Ok(None);
    }
    let need = Need::of(request.method(), request.uri().path());
    let is_public = state.shared.public_metrics && request.uri().path() == "/metrics";
    if need == Need::Nothing || is_public {
        return Ok(None);
    }
    let sender = sender(state, request.headers()).map_err(|problem| match state.service().readiness() {
        Readiness::Ready => problem,
        // This node may not know all tokens yet.
        _ => state.not_ready(),
    })?;
    if let Some(audited) = request.extensions().get::<Arc<AuditedRequest>>() {
        audited.set_sender(sender.clone());
    }
    match need {
        Need::Nothing | Need::Token => {}
        Need::Bucket(scopes, bucket) => scopes.iter().try_for_each(|scope| require(&sender, *scope, &bucket))?,
        Need::Backups if sender.grant.allows_backups() => {}
        Need::Backups => return Err(forbidden(&sender, Scope::Backup, "all buckets (*)")),
        Need::Cluster if sender.grant.allows(Scope::Admin, None) => {}
        Need::Cluster => return Err(forbidden(&sender, Scope::Admin, "all buckets (*)")),
    }
    admit(state, &sender)?;
    Ok(Some(sender))
}

/// Counts a request towards the limits of its access token. A 429 if they are used up.
pub(crate) fn admit(state: &HttpState, sender: &Sender) -> Result<(), Problem> {
    sender.rate.admit(state.service().now()).map_err(|wait| over_limit("the access token", wait))
}

/// Whether the client of an open page may see what it says about other nodes and the disk.
pub(crate) fn may_see_details(state: &HttpState, headers: &HeaderMap) -> bool {
    !state.service().requires_tokens() || sender(state, headers).is_ok()
}

/// Requires a scope for a bucket.
pub(crate) fn require(sender: &Sender, scope: Scope, bucket: &str) -> Result<(), Problem> {
    if sender.grant.allows(scope, Some(bucket)) {
        return Ok(());
    }
    Err(forbidden(sender, scope, &format!("the bucket {bucket}")))
}

/// The problem of a request above the limit of its bucket or token.
pub(crate) fn over_limit(whose: &str, wait: Duration) -> Problem {
    let detail = format!("{whose} has reached its limit on this node; nothing was begun");
    Problem::new(Kind::RateLimited, detail).retry_after(wait)
}

fn sender(state: &HttpState, headers: &HeaderMap) -> Result<Arc<Sender>, Problem> {
    state.service().sender(&token(headers)?).map_err(invalid)
}

fn invalid(refused: TokenRefused) -> Problem {
    match refused {
        TokenRefused::Unknown => unauthorized("the access token is not valid"),
        TokenRefused::Expired => unauthorized("the access token has expired"),
    }
}

/// The token in `Authorization`: after `Bearer`, or as the password of `Basic`, with any name.
pub(crate) fn token(headers: &HeaderMap) -> Result<Cow<'_, str>, Problem> {
    const NEEDED: &str = "this request needs an access token: Authorization: Bearer TOKEN";
    let mut sent = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (sent.next(), sent.next()) else { return Err(unauthorized(NEEDED)) };
    let text = value.to_str().map_err(|_| unauthorized(NEEDED))?;
    let (scheme, credentials) = text.split_once(' ').ok_or_else(|| unauthorized(NEEDED))?;
    let credentials = credentials.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        return Ok(credentials.into());
    }
    let decoded = STANDARD.decode(credentials).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
    let pair = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let password = pair.as_ref().and_then(|pair| pair.split_once(':')).map(|(_, password)| password.to_owned());
    password.map(Cow::Owned).ok_or_else(|| unauthorized(NEEDED))
}

fn unauthorized(why: &str) -> Problem {
    let schemes = HeaderValue::from_static("Bearer, Basic realm=\"rondo\"");
    Problem::new(Kind::Unauthorized, why).header(WWW_AUTHENTICATE, schemes)
}

fn forbidden(sender: &Sender, scope: Scope, of: &str) -> Problem {
    let (name, scope) = (&sender.name, scope.name());
    let detail = format!("the access token {name} needs the scope {scope} for {of}");
    Problem::new(Kind::Forbidden, detail).member("scope", &scope)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_request_needs_what_it_does() {
        let need = |method: &str, path: &str| Need::of(&method.parse().unwrap(), path);
        let of = |scopes, bucket: &str| Need::Bucket(scopes, bucket.into());
        for path in ["/v1/kv/b/k", "/v1/kv/b", "/v1/terraform/b/s", "/v1/kv/%62/k"] {
            assert_eq!(need("GET", path), of(READ, "b"), "{path}");
            for method in ["PUT", "DELETE", "LOCK"] {
                assert_eq!(need(method, path), of(WRITE, "b"), "{method} {path}");
            }
        }
        assert_eq!((need("POST", "/v1/kv/b"), need("POST", "/v1/kv/b/k")), (of(WRITE, "b"), of(READ_AND_WRITE, "b")));
        assert_eq!(need("PATCH", "/v1/kv/b/k"), of(READ_AND_WRITE, "b"));
        assert_eq!((need("HEAD", "/v1/local/b/k"), need("GET", "/v1/watch/b")), (of(ADMIN, "b"), of(READ, "b")));
        assert_eq!((need("GET", "/v1/buckets/b"), need("PUT", "/v1/buckets/b")), (of(READ, "b"), of(ADMIN, "b")));
        assert_eq!((need("GET", "/v1/tokens"), need("DELETE", "/v1/tokens/a")), (Need::Cluster, Need::Cluster));
        assert_eq!(
            (need("POST", "/v1/admin/leave"), need("POST", "/v1/admin/backup/7")),
            (Need::Cluster, Need::Backups)
        );
        assert_eq!((need("GET", "/v1/admin/log"), need("GET", "/v1/admin/backups")), (Need::Cluster, Need::Backups));
        assert_eq!((need("GET", "/v1/replicas/b/k"), need("GET", "/v1/nodes")), (of(ADMIN, "b"), Need::Token));
        assert_eq!((need("GET", "/v1/admin/backup"), need("GET", "/v1/cluster")), (Need::Token, Need::Token));
        assert_eq!(
            (need("GET", "/metrics"), need("GET", "/v1/later"), need("GET", "/readyz")),
            (Need::Token, Need::Token, Need::Nothing)
        );
        assert_eq!(need("GET", "/v1/kv/a%2Fb/k"), Need::Token, "no bucket has this name");
    }

    #[test]
    fn a_token_is_a_bearer_or_a_password() {
        let read = |values: &[&str]| {
            let mut headers = HeaderMap::new();
            headers.extend(values.iter().map(|value| (AUTHORIZATION, value.parse::<HeaderValue>().unwrap())));
            token(&headers).map(Cow::into_owned).map_err(|problem| problem.kind())
        };
        assert_eq!(read(&["Bearer rondo_1"]), Ok("rondo_1".into()));
        assert_eq!(read(&["bearer  rondo_1 "]), Ok("rondo_1".into()));
        assert_eq!(read(&[&format!("Basic {}", STANDARD.encode("ada:rondo_1"))]), Ok("rondo_1".into()));
        for bad in [&[][..], &["rondo_1"], &["Digest x"], &["Basic !"], &["Bearer a", "Bearer a"]] {
            assert_eq!(read(bad), Err(Kind::Unauthorized), "{bad:?}");
        }
    }
}
