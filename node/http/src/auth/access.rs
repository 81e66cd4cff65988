//! Who may send which request. `docs/guides/access.md` has the table.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue};
use rondo_server::{Audience, Readiness, Scope, Sender, TokenRefused};

use crate::admission::Class;
use crate::auth::audit::AuditedRequest;
use crate::mistake::Mistakes;
use crate::problem::{Kind, Problem};
use crate::request::restoring::Restoring;
use crate::routes::route::Found;
use crate::routes::table::Handler;
use crate::state::HttpState;

/// What the access token of a request must allow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// No token: for probes, and for pages that say nothing about the cluster.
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

/// Who has sent a request. It has no sender if clients need no access tokens.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    sender: Option<Arc<Sender>>,
    is_restoring: bool,
    /// The likely mistakes in the head of its request. Each line of a batch applies them to its own bucket.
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

    pub(crate) fn sender(&self) -> Option<&Sender> {
        self.sender.as_deref()
    }

    pub(crate) fn token_name(&self) -> Option<&str> {
        self.sender().map(|sender| &*sender.name)
    }

    /// Whether the client has asked to use the bucket even if that is lost, and may do so.
    pub(crate) fn restores(&self, bucket: &str) -> bool {
        self.is_restoring && self.sender().is_none_or(|sender| sender.grant.allows(Scope::Admin, Some(bucket)))
    }

    /// Whether the client may know of this bucket and its properties.
    pub(crate) fn sees_bucket(&self, bucket: &str) -> bool {
        self.sender().is_none_or(|sender| sender.grant.has_bucket(bucket))
    }

    /// Whether the client may know the keys of this bucket. A token that can only write, or is limited to single keys, may not.
    pub(crate) fn sees_keys(&self, bucket: &str) -> bool {
        self.sender().is_none_or(|sender| {
            let allows = |scope| sender.grant.allows(scope, Some(bucket));
            !sender.grant.single_keys && [Scope::Read, Scope::Admin, Scope::Backup].into_iter().any(allows)
        })
    }

    /// Whether the client may know that a token of this name exists: it is its own, or it may list all tokens.
    pub(crate) fn sees_token(&self, name: &str) -> bool {
        self.sender().is_none_or(|sender| *sender.name == *name || sender.grant.allows(Scope::Admin, None))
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
        self.sender().map_or(Ok(()), |sender| state.service().access().confirm(sender)).map_err(invalid)
    }
}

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

/// Checks the access token of a request, and notes its sender for [`Client::of`].
pub(crate) fn check(state: &HttpState, parts: &mut Parts, found: Found) -> Result<Client, Problem> {
    let need = found.need();
    if !state.service().access().requires_tokens()
        || need == Need::Nothing
        || need == Need::Metrics && state.shared.public_metrics
    {
        return Ok(Client::ANYONE);
    }
    let sender = sender(state, &parts.headers).map_err(|problem| match state.service().readiness() {
        Readiness::Ready => problem,
        // This node may not know all tokens yet.
        _ => state.not_ready(),
    })?;
    if let Some(audited) = parts.extensions.get::<Arc<AuditedRequest>>() {
        audited.set_sender(sender.clone());
    }
    match need {
        Need::Nothing | Need::Token | Need::Metrics => {}
        Need::Bucket(scopes) => {
            // The handler refuses a name that no bucket can have.
            if let Some(bucket) = found.bucket(parts.uri.path()) {
                scopes.iter().try_for_each(|scope| require(&sender, *scope, &bucket))?;
            }
        }
        Need::Backups if sender.grant.allows_backups() => {}
        Need::Backups => return Err(forbidden(&sender, Scope::Backup, "all buckets (*)")),
        Need::Cluster if sender.grant.allows(Scope::Admin, None) => {}
        Need::Cluster => return Err(forbidden(&sender, Scope::Admin, "all buckets (*)")),
    }
    if sender.grant.single_keys && found.handler().is_some_and(Handler::covers_a_range) {
        let name = &sender.name;
        let detail =
            format!("the access token {name} is limited to single keys: it cannot list, query, watch or bulk-delete");
        return Err(Problem::new(Kind::Forbidden, detail));
    }
    parts.extensions.insert(sender.clone());
    let client = Client { sender: Some(sender), ..Client::ANYONE };
    state.admit(Class::TokenRate, &client)?;
    Ok(client)
}

/// Whether the client of an open page may see what it says about other nodes and the disk.
pub(crate) fn may_see_details(state: &HttpState, headers: &HeaderMap) -> bool {
    !state.service().access().requires_tokens() || sender(state, headers).is_ok()
}

/// Requires a scope for a bucket.
pub(crate) fn require(sender: &Sender, scope: Scope, bucket: &str) -> Result<(), Problem> {
    if sender.grant.allows(scope, Some(bucket)) {
        return Ok(());
    }
    Err(forbidden(sender, scope, &format!("the bucket {bucket}")))
}

fn sender(state: &HttpState, headers: &HeaderMap) -> Result<Arc<Sender>, Problem> {
    state.service().access().sender(&token(headers)?).map_err(invalid)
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
