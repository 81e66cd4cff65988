//! The first step of a start: what a node takes from its host before it opens its store.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use rondo_config::Settings;
use rondo_storage::store::DataDirectory;

use crate::error::ServerError;
use crate::lifecycle::credentials::Credentials;
use crate::membership::files::{self, Files};

/// What a node takes before it opens its store: its secrets, the data directory and the ports.
pub struct Premises {
    pub(super) credentials: Arc<Credentials>,
    pub(super) directory: Arc<DataDirectory>,
    pub(super) client: TcpListener,
    pub(super) peer: TcpListener,
}

impl Premises {
    /// Locks the directory and binds the ports. No connection is accepted yet.
    pub fn take(settings: &Settings) -> Result<Self, ServerError> {
        let credentials = Arc::new(Credentials::load(settings)?);
        let directory = Arc::new(DataDirectory::open(&settings.data_dir)?);
        let (client, peer) = (listen("clients", settings.client_addr)?, listen("peers", settings.peer_addr)?);
        files::publish_addresses(&directory, client.local_addr()?, peer.local_addr()?)?;
        files::close_to_others(&directory);
        Ok(Self { credentials, directory, client, peer })
    }

    /// Refuses a directory that is a copy of a living member's. Returns the name of this node: a member keeps the one with
    /// which it has joined.
    pub async fn identify(&self, settings: &Settings) -> Result<String, ServerError> {
        let identity = self.credentials.identity(self.directory.node());
        crate::lifecycle::copies::identify(
            &Files::open(self.directory.clone())?,
            identity,
            settings,
            self.peer.local_addr()?,
        )
        .await
    }

    /// The data directory.
    pub fn directory(&self) -> &Arc<DataDirectory> {
        &self.directory
    }

    /// A second handle of the client port. The port stays open when it is dropped.
    pub fn client_port(&self) -> std::io::Result<tokio::net::TcpListener> {
        tokio::net::TcpListener::from_std(self.client.try_clone()?)
    }
}

fn listen(what: &'static str, address: SocketAddr) -> Result<TcpListener, ServerError> {
    /// The standard library queues 128 connections. The sender of a further one tries again only after a second.
    const BACKLOG: i32 = 4_096;
    let failed = |source| ServerError::Listen { what, address, source };
    let listener = TcpListener::bind(address).map_err(failed)?;
    socket2::SockRef::from(&listener).listen(BACKLOG).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}
