//! The accepting end of a simulated connection ([`rondo_host::simulated::Link`]).
//!
//! The simulator has no sockets and no HTTP. It passes each request's route and body straight to a [`Session`], so the
//! handshake and the handling of batches are the production code.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::session::Session;
use crate::{PeerHandler, PeerServer};

/// A connection that a simulated peer port has accepted.
pub struct SimulatedSession(Session);

impl PeerServer {
    /// Accepts a simulated connection, unless too many handshakes are under way.
    pub fn accept_simulated(self: &Arc<Self>, from: SocketAddr) -> Option<SimulatedSession> {
        let permit = self.handshakes.clone().try_acquire_owned().ok()?;
        Some(SimulatedSession(Session::new(self.clone(), from, permit)))
    }

    /// Returns a new server whose handler is this server's, wrapped by `outer`. A simulation observes requests this
    /// way.
    pub fn behind(&self, outer: impl FnOnce(Arc<dyn PeerHandler>) -> Arc<dyn PeerHandler>) -> Arc<Self> {
        Self::new(&self.network, outer(self.handler.clone()))
    }
}

impl SimulatedSession {
    /// Returns the status and the body of the response to a request.
    pub async fn answer(&self, route: &str, body: Bytes) -> (u16, Bytes) {
        let response = self.0.respond(&hyper::Method::POST, route, |_| std::future::ready(Ok(body))).await;
        (response.status().as_u16(), response.into_body())
    }
}
