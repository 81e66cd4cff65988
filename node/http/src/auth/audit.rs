//! Requests that the audit log notes: those that change members, buckets or access tokens, and deletes of many keys.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Extensions, Request};
use rondo_api::json::Json;
use rondo_server::{AuditEntry, AuditFileKind, Scope, Sender, Service};

/// Maximum size of a noted body, in characters. It has names and numbers, but no values.
const BODY_CHARS_MAX: usize = 2_000;
/// Maximum length of a noted method and path, in characters.
const ACTION_CHARS_MAX: usize = 400;
/// The fields of a token that are noted.
const TOKEN_FIELDS: [&str; 6] = ["name", "scopes", "buckets", "expires", "limits", "grant"];

/// Whether and why a route is audited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    No,
    Change,
    /// A change of an access token. Its body may have a secret.
    Token,
    /// An administrator reads the replicas of a key.
    Read,
    /// A page of a backup.
    Page,
    /// A delete of many keys. Its handler records it with its count, unless its token is refused.
    Range,
}

/// What is known of a request for an administrative action. It is an extension of the request, and handlers add to it.
#[derive(Debug)]
pub(crate) struct AuditedRequest {
    client: IpAddr,
    action: String,
    kind: Audit,
    sender: OnceLock<Arc<Sender>>,
    body: OnceLock<String>,
}

impl AuditedRequest {
    /// Begins to note a request, if it is one for the audit log. Others do without, because it takes allocations.
    pub(crate) fn begin<B>(request: &mut Request<B>, client: Option<SocketAddr>, kind: Audit) {
        let Some(client) = client.filter(|_| kind != Audit::No) else { return };
        let action = format!("{} {}", request.method(), request.uri().path()).chars().take(ACTION_CHARS_MAX).collect();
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

    /// The method and the path.
    pub(crate) fn action(&self) -> &str {
        &self.action
    }

    /// Who sent the request, for the event history: the name of its access token, or else the address of its client.
    pub(crate) fn by(&self) -> String {
        self.sender().map_or_else(|| self.client.to_string(), |sender| format!("the token {}", sender.name))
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
            Audit::No => false,
            Audit::Change | Audit::Token => true,
            Audit::Read => sender.is_some(),
            Audit::Page => sender.is_some_and(|sender| sender.notes_page(service.now())),
            Audit::Range => matches!(status, Some(401 | 403)),
        };
        if !is_noted {
            return;
        }
        // Only these entries of the scope `backup` are too few to push out those of administrators.
        let copies = |sender: &Sender| request.kind == Audit::Page && sender.grant.allows_backups();
        let is_trusted = |sender: &Sender| sender.grant.scopes.contains(&Scope::Admin) || copies(sender);
        let is_admin = sender.is_some_and(is_trusted) && *status != Some(403);
        let is_of_stranger = service.access().requires_tokens() && !is_admin;
        service.access().audit(&AuditEntry {
            client: &request.client.to_string(),
            token: sender.map(|sender| &*sender.name),
            action: &request.action,
            body: request.body.get().map_or("", String::as_str),
            range: "",
            deleted: None,
            status: *status,
            request_id,
            file: if is_of_stranger { AuditFileKind::Strangers } else { AuditFileKind::Admins },
        });
    }
}

/// Notes what a request for an administrative action asks for.
pub(crate) fn note_body(extensions: &Extensions, body: &Bytes) {
    if let Some(audited) = extensions.get::<Arc<AuditedRequest>>() {
        let text =
            if audited.kind == Audit::Token { without_secrets(body).into() } else { String::from_utf8_lossy(body) };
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

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A request of this client, as a connection passes it on.
    pub(crate) fn audited(path: &str, client: &str) -> Option<Arc<AuditedRequest>> {
        let mut request = Request::post(path).body(()).unwrap();
        AuditedRequest::begin(&mut request, Some(client.parse().unwrap()), Audit::Change);
        note_body(request.extensions(), &"{}".into());
        request.extensions().get().cloned()
    }

    #[test]
    fn a_change_is_noted_with_its_client_and_body() {
        let change = audited("/v1/admin/leave", "[::ffff:10.0.0.7]:50000").unwrap();
        assert_eq!((change.client.to_string(), &*change.action), ("10.0.0.7".into(), "POST /v1/admin/leave"));
        assert_eq!(change.body.get().map(String::as_str), Some("{}"));
    }
}
