//! Finds a working connection for a *hedge*: the second attempt that runs beside a late one.
//!
//! The request itself must be sent only twice, but the next connection may lead to the same frozen node. So the client
//! searches with *probes*: cheap requests for `/readyz`, of which it can send many.
//!
//! For example, a load balancer is in front of n1 and n2, and n1 freezes during a request:
//!
//! 1. A probe opens a new connection, which leads to n1 again. It gets no response.
//! 2. 50 ms later, another probe opens a connection, which leads to n2. It gets a response.
//! 3. The hedge is sent on that very connection.
//!
//! `Attempts` is the state of one request. Its `nodes` could serve the request, and `current` is the index of the one
//! that is late. Each is either a member that the client has learnt from the cluster, or an *endpoint*: an address that
//! the program has configured, which may be a load balancer. Probes are used if no member can take the hedge, and go
//! only to endpoints.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::Attempts;
use crate::Request;
use crate::http::transport::Transport;

/// The number of probes that are sent in quick succession. Behind a load balancer, each probe can reach the frozen node
/// again, so many must fit into a second.
const QUICK_PROBES: usize = 10;

const QUICK_INTERVAL: Duration = Duration::from_millis(50);
const SLOW_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// Where a hedge goes.
pub(super) struct HedgeTarget {
    /// An index into `Attempts::nodes`.
    pub(super) node: usize,

    /// A pool with only the new connection that has responded. `None` if the probe used the client's shared pool.
    pub(super) connection: Option<Arc<Transport>>,
}

impl Attempts {
    /// Probes the other endpoints and then the current one, again and again, until one responds. Earlier probes keep
    /// running. `measured_delay` is the time after which such a request is late, by the client's measurements.
    pub(super) async fn probe_until_response(&self, measured_delay: Duration) -> HedgeTarget {
        // The delay is twice the 90th percentile of the latency. Leave at least that latency between probes: on a slow
        // cluster, more of them would only add to the load.
        let usual_latency = measured_delay / 2;
        let mut probes = FuturesUnordered::new();

        for (earlier_probes, node) in self.endpoints_to_probe().into_iter().cycle().enumerate() {
            probes.push(self.probe(node));

            let interval = if earlier_probes + 1 < QUICK_PROBES { QUICK_INTERVAL } else { SLOW_INTERVAL };
            if let Ok(target) = timeout(interval.max(usual_latency), first_success(&mut probes)).await {
                return target;
            }
        }

        // There is no endpoint to probe, so the attempt gets no hedge.
        std::future::pending().await
    }

    fn endpoints_to_probe(&self) -> Vec<usize> {
        let mut nodes = Vec::from_iter((0..self.nodes.len()).filter(|&node| self.is_alternative_endpoint(node)));

        // First come the endpoints that no hedge has ever overtaken, and then those where that happened longest ago.
        let hedging = self.client.shared.hedging.lock();
        nodes.sort_by_key(|&node| hedging.lost_at(self.endpoint(node)));

        if self.nodes[self.current].is_endpoint() {
            nodes.push(self.current);
        }
        nodes
    }

    /// Whether this node is an endpoint at another address than the late attempt, and may get a hedge now.
    fn is_alternative_endpoint(&self, node: usize) -> bool {
        let candidate = &self.nodes[node];
        if !candidate.is_endpoint() || self.endpoint(node) == self.endpoint(self.current) {
            return false;
        }

        // A hedge respects the pause after a failure, which includes the endpoint's `Retry-After`.
        candidate.retry_at.is_none_or(|retry_at| retry_at <= self.began.elapsed())
    }

    async fn probe(&self, node: usize) -> Option<HedgeTarget> {
        let pool = &self.client.shared.transport;

        // The late endpoint gets a new connection. It may be a load balancer, and all pooled connections may lead to
        // the node that is late.
        let connection = (node == self.current).then(|| Arc::new(pool.pinned_to_one_connection()));

        let transport = connection.as_ref().unwrap_or(pool);
        let answer = transport.probe(self.endpoint(node), &Request::get("/readyz"), PROBE_TIMEOUT).await.ok()?;

        // A 4xx counts as a success. A proxy may reject this path, but has still shown that the connection works.
        if answer.status.is_server_error() {
            return None;
        }

        Some(HedgeTarget { node, connection })
    }
}

/// Waits for the first probe that succeeds. Never returns if all fail.
async fn first_success(probes: &mut FuturesUnordered<impl Future<Output = Option<HedgeTarget>>>) -> HedgeTarget {
    while let Some(result) = probes.next().await {
        if let Some(target) = result {
            return target;
        }
    }

    std::future::pending().await
}
