//! The credentials that a node reads from files: the cluster secret, the node's certificate, and an operator's admin
//! token.
//!
//! The files are first read when the node starts. An operator may replace them while it runs, so each is held as a
//! [`Reloaded`], which reads it again when it changes. [`Credentials::follow`] then passes the new values on.
//!
//! The file of the cluster secret can hold several secrets, so that they can be rotated. A node uses the first one, and
//! accepts all of them. They authenticate connections between nodes, and the node derives access tokens and the
//! protection of `Rondo-Context` values from them.

use std::path::Path;
use std::sync::Arc;

use rondo_config::{AccessToken, ClusterSecret, Settings};
use rondo_peers::{Identity, PeerTls, Secret, WireVersions};
use rondo_ring::NodeId;
use rondo_storage::versions::ContextTokens;
use rondo_tls::Reloaded;

use crate::catalogue::access::FileToken;
use crate::error::ServerError;
use crate::lifecycle::start::Server;
use crate::service::SharedServices;

/// The credential files that the settings name.
pub(crate) struct Credentials {
    secret: Option<Arc<Reloaded<ClusterSecret>>>,
    /// The operator's tokens. Their file has the same format as the cluster secret's.
    admin_token: Option<Arc<Reloaded<ClusterSecret>>>,
    /// The certificates for connections to other nodes.
    tls: Option<PeerTls>,
}

impl Server {
    /// The certificates for other nodes, if this node has some.
    pub fn peer_certificates(&self) -> Option<Arc<Reloaded<rondo_tls::PeerCertificates>>> {
        self.credentials.tls.as_ref().map(|tls| tls.certificates.clone())
    }
}

impl Credentials {
    /// Reads the files that the settings name.
    pub(crate) fn load(settings: &Settings) -> Result<Self, ServerError> {
        // An error in a secret is reported before one in the certificates.
        let tls = load_peer_tls(settings);
        let secret = load_secret("cluster secret", settings.cluster_secret_file.as_deref())?;
        let admin_token = load_secret("admin token", settings.admin_token_file.as_deref())?;
        Ok(Self { secret, admin_token, tls: tls? })
    }

    /// The identity with which the node connects to others.
    ///
    /// It consists of the node's id, its secrets and certificates, and the versions of the peer protocol that it
    /// speaks.
    pub(crate) fn identity(&self, node: NodeId) -> Identity {
        let wire = WireVersions { highest: rondo_host::highest_version().0, ..WireVersions::KNOWN };
        Identity::new(node, self.peer_secrets()).with_wire(wire).with_tls(self.tls.clone())
    }

    /// The secrets that this node accepts from other nodes. It authenticates itself with the first one. Nodes without a
    /// secret use the empty one.
    fn peer_secrets(&self) -> Vec<Secret> {
        match &self.secret {
            Some(file) => file.current().all().map(Secret::new).collect(),
            None => vec![Secret::new(b"")],
        }
    }

    /// The access tokens that come from files: one derived from each cluster secret, and the operator's admin tokens.
    pub(crate) fn access_tokens(&self) -> Vec<FileToken> {
        let mut tokens = Vec::new();

        // No token is derived from the empty secret, because anyone could compute it.
        if let Some(file) = &self.secret {
            // `spellings` has each secret, and its variants with a byte order mark or CRLF. An editor may have saved
            // the file like that on another node, and clients bring access tokens from such nodes.
            for secret in file.current().spellings() {
                tokens.push(FileToken::OfSecret(AccessToken::of_secret(&secret)));
            }
        }

        if let Some(file) = &self.admin_token {
            for bytes in file.current().all() {
                let text = std::str::from_utf8(bytes).expect("invariant: a secret is text");
                tokens.push(FileToken::Given(AccessToken::given(text)));
            }
        }
        tokens
    }

    /// Returns the codec for `Rondo-Context` values. It encodes with the first secret, and accepts all secrets.
    pub(crate) fn context_tokens(&self, cluster: u128) -> Option<Arc<ContextTokens>> {
        let secrets = match &self.secret {
            Some(file) => file.current().spellings(),
            None => vec![Vec::new()],
        };

        // Chain the codecs, so that the first one also accepts contexts that any later one has encoded.
        let codecs = secrets.iter().map(|secret| ContextTokens::new(secret, cluster));
        let combined = codecs.rev().reduce(|later, earlier| earlier.accepting(later));
        combined.map(Arc::new)
    }

    /// Watches the files for as long as the process lives, and puts their new contents into force.
    pub(crate) fn follow(self: &Arc<Self>, identity: &Arc<Identity>, shared: &Arc<SharedServices>) {
        if let Some(tls) = &self.tls {
            rondo_host::spawn(tls.certificates.clone().follow(|| ()));
        }

        if let Some(file) = &self.admin_token {
            let credentials = self.clone();
            let shared = shared.clone();
            let on_change = move || shared.access.tokens.follow_files(&credentials.access_tokens());
            rondo_host::spawn(file.clone().follow(on_change));
        }

        if let Some(file) = &self.secret {
            let credentials = self.clone();
            let identity = identity.clone();
            let shared = shared.clone();
            let on_change = move || credentials.apply_new_secrets(&identity, &shared);
            rondo_host::spawn(file.clone().follow(on_change));
        }
    }

    /// Replaces everything that is derived from the cluster secrets.
    fn apply_new_secrets(&self, identity: &Identity, shared: &SharedServices) {
        identity.set_secrets(self.peer_secrets());
        shared.access.tokens.follow_files(&self.access_tokens());
        if let Some(cluster) = identity.cluster() {
            // Unlike `shared.access.tokens`, this holds no access tokens, but the codec for `Rondo-Context` values.
            shared.tokens.store(self.context_tokens(cluster));
        }
    }
}

/// Reads a file of secrets, if the settings name one. `what` names the file in messages.
fn load_secret(what: &'static str, file: Option<&Path>) -> Result<Option<Arc<Reloaded<ClusterSecret>>>, ServerError> {
    let Some(file) = file else { return Ok(None) };
    let secret = Reloaded::load(what, [file], |[file]| ClusterSecret::read(file))?;
    Ok(Some(secret))
}

/// Reads the certificates for other nodes. `None` if this node does not use TLS with them.
fn load_peer_tls(settings: &Settings) -> Result<Option<PeerTls>, ServerError> {
    let Some([certificate, key, authority]) = settings.peer_certificate() else { return Ok(None) };
    let certificates = rondo_tls::for_peers(certificate, key, authority)?;
    Ok(Some(PeerTls { certificates, is_optional: settings.peer_tls_optional }))
}
