//! Requests that the audit log notes: those that change members, buckets or access tokens.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Extensions, Method, Request};
use rondo_api::json::Json;
use rondo_server::{AuditEntry, Scope, Sender, Service};

use crate::routes::cluster::local::LOCAL;
use crate::routes::cluster::replicas::REPLICAS;

/// Maximum size of a noted body, in characters. It has names and numbers, but no values.
const BODY_CHARS_MAX: usize = 2_000;
/// Maximum length of a noted method and path, in characters.
const ACTION_CHARS_MAX: usize = 400;
/// The fields of a token that are noted.
const TOKEN_FIELDS: [&str; 6] = ["name", "scopes", "buckets", "expires", "limits", "grant"];

/// Why a request is audited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Audited {
    Change,
    /// An administrator reads the replicas of a key.
    Read,
    /// A page of a backup.
    Page,
}

/// What is known of a request for an administrative action. It is an extension of the request, and handlers add to it.
#[derive(Debug)]
pub(crate) struct AuditedRequest {
    client: IpAddr,
    action: String,
    kind: Audited,
    sender: OnceLock<Arc<Sender>>,
    body: OnceLock<String>,
}

impl AuditedRequest {
    /// Begins to note a request, if it is one for the audit log. Others do without, because it takes allocations.
    pub(crate) fn begin<B>(request: &mut Request<B>, client: Option<SocketAddr>) {
        let (method, path) = (request.method(), request.uri().path());
        let Some((client, kind)) = client.zip(Audited::of(method, path)) else { return };
        let action = format!("{method} {path}").chars().take(ACTION_CHARS_MAX).collect();
        let (client, sender, body) = (client.ip().to_canonical(), OnceLock::new(), OnceLock::new());
        request.extensions_mut().insert(Arc::new(Self { client, action, kind, sender, body }));
    }

    /// The address of the client.
    pub(crate) fn client(&self) -> IpAddr {
        self.client
    }

    /// The sender, if the request had a valid access token.
    pub(crate) fn sender(&self) -> Option<&Sender> {
        self.sender.get().map(|sender| &**sender)
    }

    pub(crate) fn set_sender(&self, sender: Arc<Sender>) {
        // Each request is checked once.
        let _ = self.sender.set(sender);
    }
}

/// Adds an entry to the audit log when it is dropped. So a client that does not wait for the response leaves one too.
pub(crate) struct AuditNote<'a> {
    pub(crate) request: Arc<AuditedRequest>,
    pub(crate) service: &'a Service,
    pub(crate) request_id: &'a str,
    /// The status of the response, once there is one.
    pub(crate) status: Option<u16>,
}

impl Drop for AuditNote<'_> {
    fn drop(&mut self) {
        let Self { request, service, request_id, status } = self;
        let sender = request.sender();
        let is_noted = match request.kind {
            Audited::Change => true,
            Audited::Read => sender.is_some(),
            Audited::Page => sender.is_some_and(|sender| sender.notes_page(service.now())),
        };
        if !is_noted {
            return;
        }
        // Only these entries of the scope `backup` are too few to push out those of administrators.
        let copies = |sender: &Sender| request.kind == Audited::Page && sender.grant.allows_backups();
        let is_trusted = |sender: &Sender| sender.grant.scopes.contains(&Scope::Admin) || copies(sender);
        let is_admin = sender.is_some_and(is_trusted) && *status != Some(403);
        service.audit(&AuditEntry {
            client: &request.client.to_string(),
            token: sender.map(|sender| &*sender.name),
            action: &request.action,
            body: request.body.get().map_or("", String::as_str),
            status: *status,
            request_id,
            is_of_stranger: service.requires_tokens() && !is_admin,
        });
    }
}

/// Notes what a request for an administrative action asks for.
pub(crate) fn note_body(extensions: &Extensions, body: &Bytes) {
    if let Some(audited) = extensions.get::<Arc<AuditedRequest>>() {
        let is_token = audited.action.contains(" /v1/tokens") || audited.action.contains(" /v1/admin/tokens");
        let text = if is_token { without_secrets(body).into() } else { String::from_utf8_lossy(body) };
        let _ = audited.body.set(text.chars().take(BODY_CHARS_MAX).collect());
    }
}

/// Keeps the fields that cannot have the text of a token. In an invalid body, that text could be anywhere.
fn without_secrets(body: &Bytes) -> String {
    let fields = Json::new(body).fields().unwrap_or_default();
    let kept = fields.iter().filter(|(name, _)| TOKEN_FIELDS.contains(&name.as_str()));
    let kept: Vec<_> = kept.map(|(name, value)| format!("{name:?}:{}", String::from_utf8_lossy(value.raw()))).collect();
    format!("{{{}}}", kept.join(","))
}

impl Audited {
    /// `None` for a request that is not audited.
    fn of(method: &Method, path: &str) -> Option<Self> {
        let is_below = |prefixes: &[&str]| prefixes.iter().any(|prefix| path.starts_with(prefix));
        let is_change = !matches!(*method, Method::GET | Method::HEAD);
        if is_below(&["/v1/admin/backup/"]) {
            Some(Self::Page)
        } else if is_below(&[LOCAL, REPLICAS]) {
            Some(Self::Read)
        } else {
            (is_change && is_below(&["/v1/admin/", "/v1/buckets/", "/v1/tokens"])).then_some(Self::Change)
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A request of this client, as a connection passes it on.
    pub(crate) fn audited(path: &str, client: &str) -> Option<Arc<AuditedRequest>> {
        let mut request = Request::builder().method(Method::POST).uri(path).body(()).unwrap();
        AuditedRequest::begin(&mut request, Some(client.parse().unwrap()));
        note_body(request.extensions(), &"{}".into());
        request.extensions().get().cloned()
    }

    #[test]
    fn changes_are_audited_and_requests_for_data_are_not() {
        let change = audited("/v1/admin/leave", "[::ffff:10.0.0.7]:50000").unwrap();
        assert_eq!((change.client.to_string(), &*change.action), ("10.0.0.7".into(), "POST /v1/admin/leave"));
        assert_eq!(change.body.get().map(String::as_str), Some("{}"));
        assert!(audited("/v1/kv/b/k", "10.0.0.7:1").is_none());
        let read = |method: Method, path: &str| Audited::of(&method, path);
        assert_eq!(
            (read(Method::GET, "/v1/tokens"), read(Method::DELETE, "/v1/tokens/ci")),
            (None, Some(Audited::Change))
        );
        assert_eq!(
            (read(Method::GET, "/v1/local/b/k"), read(Method::POST, "/v1/admin/backup/7")),
            (Some(Audited::Read), Some(Audited::Page))
        );
    }
}
