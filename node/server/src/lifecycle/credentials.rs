//! What a node reads from files that may change while it runs: the cluster's secret, the node's certificate, and an
//! operator's access token.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rondo_config::{AccessToken, ClusterSecret, Settings};
use rondo_peers::{Identity, PeerTls, Secret, WireVersions};
use rondo_ring::NodeId;
use rondo_storage::versions::ContextTokens;
use rondo_tls::Followed;

use crate::catalogue::access::FileToken;
use crate::error::ServerError;
use crate::lifecycle::start::Server;
use crate::service::SharedServices;

/// The files of the secrets and of the certificate for other nodes.
pub(crate) struct Credentials {
    secret: Option<Arc<Followed<ClusterSecret>>>,
    admin_token: Option<Arc<Followed<ClusterSecret>>>,
    tls: Option<PeerTls>,
}

impl Server {
    /// The certificates for other nodes, if this node has some.
    pub fn peer_certificates(&self) -> Option<Arc<Followed<rondo_tls::PeerCertificates>>> {
        self.credentials.tls.as_ref().map(|tls| tls.certificates.clone())
    }
}

impl Credentials {
    /// Reads the files that the settings name.
    pub(crate) fn load(settings: &Settings) -> Result<Self, ServerError> {
        let secret = |what, file: &Option<PathBuf>| {
            let load = |file: &Path| Followed::load(what, [file], |[file]| ClusterSecret::read(file));
            file.as_deref().map(load).transpose()
        };
        let tls = settings.peer_certificate().map(|[certificate, key, authority]| {
            let certificates = rondo_tls::for_peers(certificate, key, authority)?;
            Ok::<_, ServerError>(PeerTls { certificates, is_optional: settings.peer_tls_optional })
        });
        Ok(Self {
            secret: secret("cluster secret", &settings.cluster_secret_file)?,
            admin_token: secret("admin token", &settings.admin_token_file)?,
            tls: tls.transpose()?,
        })
    }

    /// The identity with which the node connects to others.
    pub(crate) fn identity(&self, node: NodeId) -> Identity {
        let wire = WireVersions { highest: rondo_host::highest_version().0, ..WireVersions::KNOWN };
        Identity::new(node, self.derived(Secret::new)).with_wire(wire).with_tls(self.tls.clone())
    }

    /// The access tokens that the cluster's secrets stand for, and those of the operator's file. Without a secret there are
    /// none: anyone could make them.
    pub(crate) fn access_tokens(&self) -> Vec<FileToken> {
        let of_secrets = self.secret.iter().flat_map(|file| file.current().spellings());
        let of_secrets = of_secrets.map(|secret| FileToken::OfSecret(AccessToken::of_secret(&secret)));
        let current = self.admin_token.as_ref().map(|file| file.current());
        let given = current.iter().flat_map(|file| file.all()).map(|text| {
            FileToken::Given(AccessToken::given(std::str::from_utf8(text).expect("invariant: a secret is text")))
        });
        of_secrets.chain(given).collect()
    }

    /// Makes context tokens with the first secret, and accepts those of all secrets.
    pub(crate) fn context_tokens(&self, cluster: u128) -> Option<Arc<ContextTokens>> {
        let secrets = self.secret.as_ref().map_or_else(|| vec![Vec::new()], |file| file.current().spellings());
        let each = secrets.iter().map(|secret| ContextTokens::new(secret, cluster));
        each.rev().reduce(|later, earlier| earlier.accepting(later)).map(Arc::new)
    }

    /// Follows changes of the files for as long as the process lives.
    pub(crate) fn follow(self: &Arc<Self>, identity: &Arc<Identity>, shared: &Arc<SharedServices>) {
        if let Some(tls) = &self.tls {
            rondo_host::spawn(tls.certificates.clone().follow(|| ()));
        }
        if let Some(file) = &self.admin_token {
            let (this, shared) = (self.clone(), shared.clone());
            rondo_host::spawn(file.clone().follow(move || shared.access.tokens.follow_files(&this.access_tokens())));
        }
        if let Some(file) = &self.secret {
            let (this, identity, shared) = (self.clone(), identity.clone(), shared.clone());
            rondo_host::spawn(file.clone().follow(move || {
                identity.set_secrets(this.derived(Secret::new));
                shared.access.tokens.follow_files(&this.access_tokens());
                if let Some(cluster) = identity.cluster() {
                    shared.tokens.store(this.context_tokens(cluster));
                }
            }));
        }
    }

    /// Derives something from each secret that the nodes accept, first from the one that they prove. Nodes without a
    /// secret use the empty one.
    fn derived<T>(&self, derive: impl Fn(&[u8]) -> T) -> Vec<T> {
        match &self.secret {
            Some(file) => file.current().all().map(derive).collect(),
            None => vec![derive(b"")],
        }
    }
}
