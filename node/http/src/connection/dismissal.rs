//! Decides when a node that cannot serve its clients closes their connections, which is called *dismissing* them.
//!
//! A load balancer sends only new connections to other nodes, so a client with an open connection would otherwise keep
//! using this one. Connections ask [`ends_connection`] about each response, and [`dismiss_idle_clients`] runs in the
//! background for the connections that have no request.
//!
//! A node dismisses its clients while it is not ready, which includes being drained for a restart. It also dismisses a
//! client whose request has failed while no other member can be reached.

use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use rondo_server::health::is_serving;
use rondo_server::{Readiness, Service};

use crate::state::SharedHttpState;

/// What a drained node waits for, as `/readyz` reports it.
const DRAINED: &str = "a restart or `rondo drain --undo`: this node is drained";
/// How often the node checks whether it has to close idle connections.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// What `/readyz` reports.
pub(crate) fn readiness(service: &Service) -> Readiness {
    match service.readiness() {
        Readiness::Ready if service.overview().is_drained() => Readiness::Waiting(DRAINED.into()),
        readiness => readiness,
    }
}

pub(crate) fn is_ready(service: &Service) -> bool {
    readiness(service) == Readiness::Ready
}

/// Whether a response with this status is the last one of its connection.
pub(crate) fn ends_connection(service: &Service, status: StatusCode) -> bool {
    if !is_ready(service) {
        return true;
    }

    // A node that is cut off from its peers stays ready for some seconds, and outside of Kubernetes it stays ready for
    // good. If a request fails while no peer can be reached, the client should retry on another node.
    let has_failed = matches!(status, StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT);
    has_failed && reaches_no_peer(service)
}

/// Whether the cluster has other members, and each of them is either not serving or failing.
fn reaches_no_peer(service: &Service) -> bool {
    let Some(view) = service.view() else { return false };
    let members = view.topology().members();
    if members.len() == 1 {
        return false;
    }

    let mut peers = members.iter().map(|member| member.id).filter(|node| *node != view.this());
    // A peer is not serving if it is known to be down or has been declared lost. It is failing if this node's requests
    // to it currently fail or go unanswered, whatever gossip says.
    peers.all(|peer| !is_serving(&view, peer) || service.is_failing(peer))
}

/// Closes idle HTTP/1 connections whenever the node is not ready. Each connection in a client's pool could otherwise
/// cost it a request. Never returns.
pub async fn dismiss_idle_clients(service: Service, http: Arc<SharedHttpState>) {
    loop {
        if !is_ready(&service) {
            // The tasks that serve HTTP/1 connections wait for this signal, and then close their connections
            // gracefully.
            http.not_ready.notify_waiters();
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
