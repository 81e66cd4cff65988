//! Authenticates a request by its access token, and decides what its client may do and see.
//!
//! Each route states what it needs as a [`RequiredAccess`], and the router calls [`check`] before the handler. A valid token
//! yields a [`RequestSender`], whose *grant* lists its scopes (such as `read` or `admin`) and the buckets that they apply to.
//! Handlers ask the resulting [`Client`] what their responses may reveal. `docs/guides/access.md` lists the scopes.
//!
//! A `RequestSender` is the state that the node keeps for one access token, and a `Problem` is an error response.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue};
use rondo_server::{Audience, Readiness, RequestSender, Scope, TokenRefused};

use crate::admission::Class;
use crate::auth::audit::AuditedRequest;
use crate::mistake::Mistakes;
use crate::problem::{Kind, Problem};
use crate::request::restoring::Restoring;
use crate::routes::route::RouteMatch;
use crate::routes::table::Handler;
use crate::state::HttpState;

/// What the access token of a request must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequiredAccess {
    /// No token: for health checks, and for pages that say nothing about the cluster.
    Nothing,
    /// Any token will do. The handler may look at it more closely.
    Token,
    /// Any token, or none with the setting `public_metrics`.
    Metrics,
    /// These scopes, for the bucket that is the first variable of the path.
    Bucket(&'static [Scope]),
    /// The scope `admin` for all buckets.
    Cluster,
    /// The right to copy all data.
    Backups,
}

/// The client of a request. It has no sender if the request needs no access token, and is then allowed everything.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    sender: Option<Arc<RequestSender>>,
    /// Whether the request has `Rondo-Restoring: true`, which lets it through to a bucket whose data is lost.
    is_restoring: bool,
    /// The likely mistakes in the head of its request. A `strict` bucket refuses them. They are kept here so that each
    /// line of a batch can check them against its own bucket.
    pub(crate) mistakes: Option<Arc<Mistakes>>,
}

impl Client {
    pub(crate) const ANYONE: Self = Self { sender: None, is_restoring: false, mistakes: None };

    /// The client of a request that has passed [`check`].
    pub(crate) fn of(extensions: &Extensions) -> Self {
        Self {
            sender: extensions.get().cloned(),
            is_restoring: extensions.get::<Restoring>().is_some(),
            mistakes: extensions.get().cloned(),
        }
    }

    pub(crate) fn sender(&self) -> Option<&RequestSender> {
        self.sender.as_deref()
    }

    pub(crate) fn token_name(&self) -> Option<&str> {
        self.sender().map(|sender| &*sender.name)
    }

    /// Whether the client has asked to restore keys with `Rondo-Restoring`, and may do so in this bucket.
    pub(crate) fn restores(&self, bucket: &str) -> bool {
        self.is_restoring && self.sender().is_none_or(|sender| sender.grant.allows(Scope::Admin, Some(bucket)))
    }

    /// Whether the client may know of this bucket and its properties.
    pub(crate) fn sees_bucket(&self, bucket: &str) -> bool {
        self.sender().is_none_or(|sender| sender.grant.has_bucket(bucket))
    }

    /// Whether the client may know the keys of this bucket. A token that can only write, or is limited to single keys,
    /// may not.
    pub(crate) fn sees_keys(&self, bucket: &str) -> bool {
        let Some(sender) = self.sender() else { return true };
        if sender.grant.single_keys {
            return false;
        }
        [Scope::Read, Scope::Admin, Scope::Backup].into_iter().any(|scope| sender.grant.allows(scope, Some(bucket)))
    }

    /// Whether the client may know that a token of this name exists: it is its own, or it may list all tokens.
    pub(crate) fn sees_token(&self, name: &str) -> bool {
        self.sender().is_none_or(|sender| *sender.name == *name || sender.grant.allows(Scope::Admin, None))
    }

    /// Whether the client may know where the backups are.
    pub(crate) fn sees_backups(&self) -> bool {
        self.sender().is_none_or(|sender| sender.grant.allows_backups())
    }

    /// Whether the client has an access token, and that token has no other request in flight.
    pub(crate) fn has_one_request(&self) -> bool {
        self.sender().is_some_and(|sender| sender.in_flight.requests.load(Ordering::Relaxed) <= 1)
    }

    /// Returns a 401 if the access token was revoked or has expired during a long request.
    pub(crate) fn confirm(&self, state: &HttpState) -> Result<(), Problem> {
        let Some(sender) = self.sender() else { return Ok(()) };
        state.service().access().confirm(sender).map_err(invalid_token)
    }
}

// Through `Audience`, the code in `node/server` asks what it may show to this client.
impl Audience for Client {
    fn sees_bucket(&self, bucket: &str) -> bool {
        self.sees_bucket(bucket)
    }

    fn sees_keys(&self, bucket: &str) -> bool {
        self.sees_keys(bucket)
    }

    fn sees_tokens(&self) -> bool {
        self.sender().is_none_or(|sender| sender.grant.allows(Scope::Admin, None))
    }
}

/// Checks the access token of a request, and notes its sender for [`Client::of`]. `found` is the route that the request
/// matches. The request also counts against the token's rate limit, so the error can be a 429.
pub(crate) fn check(state: &HttpState, parts: &mut Parts, found: RouteMatch) -> Result<Client, Problem> {
    let need = found.need();
    if !needs_token(state, need) {
        return Ok(Client::ANYONE);
    }

    let sender = match authenticate(state, &parts.headers) {
        Ok(sender) => sender,
        Err(problem) if matches!(state.service().readiness(), Readiness::Ready) => return Err(problem),
        // A node that is not ready may not know all tokens yet, so it responds with a 503 instead of a 401.
        Err(_) => return Err(state.not_ready()),
    };

    // The audit log names the sender even if the request is refused below.
    if let Some(audited) = parts.extensions.get::<Arc<AuditedRequest>>() {
        audited.set_sender(sender.clone());
    }

    check_scopes(&sender, need, found, parts)?;
    if sender.grant.single_keys && found.handler().is_some_and(Handler::covers_a_range) {
        return Err(limited_to_single_keys(&sender));
    }

    parts.extensions.insert(sender.clone());
    let client = Client { sender: Some(sender), ..Client::ANYONE };
    state.admit(Class::TokenRate, &client)?;
    Ok(client)
}

fn needs_token(state: &HttpState, need: RequiredAccess) -> bool {
    if !state.service().access().requires_tokens() {
        return false;
    }

    match need {
        RequiredAccess::Nothing => false,
        RequiredAccess::Metrics => !state.shared.public_metrics,
        RequiredAccess::Token | RequiredAccess::Bucket(_) | RequiredAccess::Cluster | RequiredAccess::Backups => true,
    }
}

/// Returns a 403 unless the sender has the scopes that the route needs.
fn check_scopes(sender: &RequestSender, need: RequiredAccess, found: RouteMatch, parts: &Parts) -> Result<(), Problem> {
    match need {
        RequiredAccess::Nothing | RequiredAccess::Token | RequiredAccess::Metrics => Ok(()),
        RequiredAccess::Bucket(scopes) => {
            // The handler refuses a name that no bucket can have.
            let Some(bucket) = found.bucket(parts.uri.path()) else { return Ok(()) };
            for scope in scopes {
                require(sender, *scope, &bucket)?;
            }
            Ok(())
        }
        RequiredAccess::Backups if sender.grant.allows_backups() => Ok(()),
        RequiredAccess::Backups => Err(forbidden(sender, Scope::Backup, "all buckets (*)")),
        RequiredAccess::Cluster if sender.grant.allows(Scope::Admin, None) => Ok(()),
        RequiredAccess::Cluster => Err(forbidden(sender, Scope::Admin, "all buckets (*)")),
    }
}

/// For a route that needs no token: whether its response may include details about other nodes and the disk.
pub(crate) fn may_see_details(state: &HttpState, headers: &HeaderMap) -> bool {
    !state.service().access().requires_tokens() || authenticate(state, headers).is_ok()
}

/// Requires a scope for a bucket.
pub(crate) fn require(sender: &RequestSender, scope: Scope, bucket: &str) -> Result<(), Problem> {
    if sender.grant.allows(scope, Some(bucket)) {
        return Ok(());
    }
    Err(forbidden(sender, scope, &format!("the bucket {bucket}")))
}

/// Looks up the access token of a request. Returns a 401 if it is missing or not valid.
fn authenticate(state: &HttpState, headers: &HeaderMap) -> Result<Arc<RequestSender>, Problem> {
    let token = token(headers)?;
    state.service().access().sender(&token).map_err(invalid_token)
}

fn invalid_token(refused: TokenRefused) -> Problem {
    match refused {
        TokenRefused::Unknown => unauthorized("the access token is not valid"),
        TokenRefused::Expired => unauthorized("the access token has expired"),
    }
}

/// The token in `Authorization`: after `Bearer`, or as the password of `Basic`, with any user name.
pub(crate) fn token(headers: &HeaderMap) -> Result<Cow<'_, str>, Problem> {
    find_token(headers).ok_or_else(|| unauthorized("this request needs an access token: Authorization: Bearer TOKEN"))
}

/// Returns `None` if `Authorization` is missing, repeated or malformed.
fn find_token(headers: &HeaderMap) -> Option<Cow<'_, str>> {
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let value = values.next()?;
    if values.next().is_some() {
        return None;
    }

    let (scheme, credentials) = value.to_str().ok()?.split_once(' ')?;
    let credentials = credentials.trim();

    if scheme.eq_ignore_ascii_case("bearer") {
        Some(Cow::Borrowed(credentials))
    } else if scheme.eq_ignore_ascii_case("basic") {
        basic_password(credentials).map(Cow::Owned)
    } else {
        None
    }
}

/// The password in the credentials of `Basic`, which are the base64 of `user:password`.
fn basic_password(credentials: &str) -> Option<String> {
    let bytes = STANDARD.decode(credentials).ok()?;
    let text = String::from_utf8(bytes).ok()?;
    let (_user, password) = text.split_once(':')?;
    Some(password.to_owned())
}

fn unauthorized(why: &str) -> Problem {
    let schemes = HeaderValue::from_static("Bearer, Basic realm=\"rondo\"");
    Problem::new(Kind::Unauthorized, why).header(WWW_AUTHENTICATE, schemes)
}

fn limited_to_single_keys(sender: &RequestSender) -> Problem {
    let name = &sender.name;
    let detail =
        format!("the access token {name} is limited to single keys: it cannot list, query, watch or bulk-delete");
    Problem::new(Kind::Forbidden, detail)
}

/// The 403 for a missing scope. `of` describes the buckets for which it is needed.
fn forbidden(sender: &RequestSender, scope: Scope, of: &str) -> Problem {
    let name = &sender.name;
    let scope = scope.name();
    let detail = format!("the access token {name} needs the scope {scope} for {of}");
    Problem::new(Kind::Forbidden, detail).member("scope", &scope)
}

#[cfg(test)]
mod tests {
    use super::*;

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
