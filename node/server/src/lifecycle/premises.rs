//! The first step of a start, in which a node claims what it needs from its host: its secrets, its data directory and
//! its ports.
//!
//! The binary calls [`HostResources::take`], checks the directory with [`HostResources::identify`], and passes the result to
//! `Server::start`, which opens the store.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use rondo_config::Settings;
use rondo_storage::store::DataDirectory;

use crate::error::ServerError;
use crate::lifecycle::copies;
use crate::lifecycle::credentials::Credentials;
use crate::membership::files::{self, Files};

/// The length of the queue of connections that wait to be accepted. The standard library's 128 is too short for a
/// burst: a client that finds the queue full tries again only after a second.
const BACKLOG: i32 = 4_096;

/// The addresses to which the two ports are bound. Unlike the settings, they never have port 0 on a real host.
#[derive(Clone, Copy)]
pub(super) struct BoundAddresses {
    pub(super) client: SocketAddr,
    pub(super) peer: SocketAddr,
}

/// What a node takes before it opens its store: its secrets, the data directory and the ports.
pub struct HostResources {
    pub(super) credentials: Arc<Credentials>,
    pub(super) directory: Arc<DataDirectory>,
    pub(super) client: TcpListener,
    pub(super) peer: TcpListener,
}

impl HostResources {
    /// Locks the directory and binds the ports. No connection is accepted yet.
    pub fn take(settings: &Settings) -> Result<Self, ServerError> {
        let credentials = Arc::new(Credentials::load(settings)?);
        let directory = Arc::new(DataDirectory::open(&settings.data_dir)?);
        let client = listen("clients", settings.client_addr)?;
        let peer = listen("peers", settings.peer_addr)?;

        // The addresses go into a file in the directory, for scripts that start a node with port 0.
        files::publish_addresses(&directory, client.local_addr()?, peer.local_addr()?)?;
        // This removes the file permissions of other users.
        files::close_to_others(&directory);
        Ok(Self { credentials, directory, client, peer })
    }

    /// Returns the name of this node. A member keeps the name with which it joined, whatever the settings say.
    ///
    /// Fails if the data directory is a copy of the directory of a running member.
    pub async fn identify(&self, settings: &Settings) -> Result<String, ServerError> {
        let identity = self.credentials.identity(self.directory.node());
        let files = Files::open(self.directory.clone())?;
        let peer_addr = self.peer.local_addr()?;
        copies::identify(&files, identity, settings, peer_addr).await
    }

    /// The data directory.
    pub fn directory(&self) -> &Arc<DataDirectory> {
        &self.directory
    }

    /// Returns a second handle to the client port. The port stays open when this handle is dropped.
    pub fn client_port(&self) -> std::io::Result<tokio::net::TcpListener> {
        tokio::net::TcpListener::from_std(self.client.try_clone()?)
    }
}

/// Binds a port. `what` says whom it is for, in an error message.
fn listen(what: &'static str, address: SocketAddr) -> Result<TcpListener, ServerError> {
    let failed = |source| ServerError::Listen { what, address, source };

    let listener = TcpListener::bind(address).map_err(failed)?;
    socket2::SockRef::from(&listener).listen(BACKLOG).map_err(failed)?;
    listener.set_nonblocking(true).map_err(failed)?;
    Ok(listener)
}
