//! Records requests in the audit log: changes of members, buckets and access tokens, administrators' reads of data, and
//! deletes of many keys.
//!
//! 1. The router attaches an [`AuditedRequest`] to the request, and keeps an [`AuditNote`] that refers to it.
//! 2. The check of the access token adds the sender, and the handler adds the body ([`note_body`]).
//! 3. The router sets the status of the response, and drops the note, which writes the entry.
//!
//! The log has two files of limited size. Requests from *strangers*, clients without an administrator's rights, go to a
//! file of their own, so that a flood of them cannot push out the entries of administrators.
//!
//! A request's *sender* is its valid access token: the token's name, and its scopes (`grant`). There is no sender if
//! the token is missing or invalid, or if the cluster requires no tokens.

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use http::{Extensions, Request};
use rondo_api::json::Json;
use rondo_server::{AuditEntry, AuditFileKind, RequestSender, Scope, Service};

/// Maximum size of a recorded body, in characters. The bodies of audited requests hold settings, not stored values.
const BODY_CHARS_MAX: usize = 2_000;
/// Maximum length of a noted method and path, in characters.
const ACTION_CHARS_MAX: usize = 400;
/// The fields that are recorded from the body of a request about a token. None of them holds its secret.
const TOKEN_FIELDS: [&str; 6] = ["name", "scopes", "buckets", "expires", "limits", "grant"];

/// Whether and why a route is audited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audit {
    /// The route is not audited.
    No,
    /// An administrative change, such as that of a member or a bucket.
    Change,
    /// A change of an access token. Its body may have a secret.
    Token,
    /// An administrator reads the replicas of a key.
    Read,
    /// A *page* of a backup: one of the many requests with which a backup reads the data, piece by piece.
    Page,
    /// A delete of a range of keys. Its handler writes the entry, with the number of keys. This file records it only if
    /// its access token is refused, with a 401 or a 403.
    Range,
}

/// What is known so far about an audited request. It is an extension of the request, so that handlers can add to it.
#[derive(Debug)]
pub(crate) struct AuditedRequest {
    client: IpAddr,
    action: String,
    kind: Audit,
    sender: OnceLock<Arc<RequestSender>>,
    body: OnceLock<String>,
}

impl AuditedRequest {
    /// Attaches the extension to a request, if its route is audited and the client's address is known.
    pub(crate) fn begin<B>(request: &mut Request<B>, client: Option<SocketAddr>, kind: Audit) {
        if kind == Audit::No {
            return;
        }
        let Some(client) = client else { return };

        let action = format!("{} {}", request.method(), request.uri().path());
        let audited = Self {
            client: client.ip().to_canonical(),
            action: action.chars().take(ACTION_CHARS_MAX).collect(),
            kind,
            sender: OnceLock::new(),
            body: OnceLock::new(),
        };
        request.extensions_mut().insert(Arc::new(audited));
    }

    /// The address of the client.
    pub(crate) fn client(&self) -> IpAddr {
        self.client
    }

    /// The sender, if the request had a valid access token.
    pub(crate) fn sender(&self) -> Option<&RequestSender> {
        self.sender.get().map(|sender| &**sender)
    }

    /// The method and the path.
    pub(crate) fn action(&self) -> &str {
        &self.action
    }

    /// Who sent the request, for the event history: the name of its access token, or else the address of its client.
    pub(crate) fn by(&self) -> String {
        match self.sender() {
            Some(sender) => format!("the token {}", sender.name),
            None => self.client.to_string(),
        }
    }

    pub(crate) fn set_sender(&self, sender: Arc<RequestSender>) {
        // The token of a request is checked only once, so the sender cannot have been set before.
        let _ = self.sender.set(sender);
    }
}

/// Adds an entry to the audit log when it is dropped. A request is thus recorded even if its client disconnects without
/// waiting for the response.
pub(crate) struct AuditNote<'a> {
    pub(crate) request: Arc<AuditedRequest>,
    pub(crate) service: &'a Service,
    pub(crate) request_id: &'a str,
    /// The status of the response, once there is one.
    pub(crate) status: Option<u16>,
}

impl AuditNote<'_> {
    /// Whether the request gets an entry. Call this only once: for a backup page, a true result also keeps the sender's
    /// further pages out of the log for a minute.
    fn claims_entry(&self) -> bool {
        let sender = self.request.sender();
        match self.request.kind {
            Audit::No => false,
            // Changes are recorded even if they were refused. Reads and pages are recorded only with a valid token.
            Audit::Change | Audit::Token => true,
            Audit::Read => sender.is_some(),
            // A backup has thousands of pages, so only one a minute is recorded.
            Audit::Page => sender.is_some_and(|sender| sender.notes_page(self.service.now())),
            Audit::Range => matches!(self.status, Some(401 | 403)),
        }
    }

    /// The file that the entry goes to.
    fn file(&self) -> AuditFileKind {
        if !self.service.access().requires_tokens() {
            return AuditFileKind::Admins;
        }

        let Some(sender) = self.request.sender() else { return AuditFileKind::Strangers };
        // The token is valid, but does not allow this request.
        if self.status == Some(403) {
            return AuditFileKind::Strangers;
        }

        // A token with the scope `backup` is trusted only for its pages, whose entries are too few to push out those of
        // administrators.
        let is_backup_page = self.request.kind == Audit::Page && sender.grant.allows_backups();
        let is_admin = sender.grant.scopes.contains(&Scope::Admin);
        if is_admin || is_backup_page { AuditFileKind::Admins } else { AuditFileKind::Strangers }
    }
}

impl Drop for AuditNote<'_> {
    fn drop(&mut self) {
        if !self.claims_entry() {
            return;
        }

        let request = &self.request;
        let file = self.file();
        self.service.access().audit(&AuditEntry {
            client: &request.client.to_string(),
            token: request.sender().map(|sender| &*sender.name),
            action: &request.action,
            body: request.body.get().map_or("", String::as_str),
            range: "",
            deleted: None,
            status: self.status,
            request_id: self.request_id,
            file,
        });
    }
}

/// Keeps the beginning of a request's body for its entry. Does nothing if the request is not audited.
pub(crate) fn note_body(extensions: &Extensions, body: &Bytes) {
    let Some(audited) = extensions.get::<Arc<AuditedRequest>>() else { return };

    let text = match audited.kind {
        Audit::Token => without_secrets(body).into(),
        _ => String::from_utf8_lossy(body),
    };
    let _ = audited.body.set(text.chars().take(BODY_CHARS_MAX).collect());
}

/// Rebuilds a JSON body from only those fields that cannot hold a token's secret. Nothing is kept of an invalid body,
/// because the secret could be anywhere in it.
fn without_secrets(body: &Bytes) -> String {
    let fields = Json::new(body).fields().unwrap_or_default();
    let kept: Vec<String> = fields
        .iter()
        .filter(|(name, _)| TOKEN_FIELDS.contains(&name.as_str()))
        .map(|(name, value)| format!("{name:?}:{}", String::from_utf8_lossy(value.raw())))
        .collect();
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
