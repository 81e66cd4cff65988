//! Finds a connection for a hedge. Probes are cheap, so many can be sent where a request must not be.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::{Attempts, Way};
use crate::Request;
use crate::http::transport::Transport;

/// Behind a load balancer, each probe can meet the frozen node again. So many must fit into a second.
const QUICK_PROBES: usize = 10;
const QUICK_INTERVAL: Duration = Duration::from_millis(50);
const SLOW_INTERVAL: Duration = Duration::from_millis(500);
const PROBE_WITHIN: Duration = Duration::from_secs(3);

/// Where a hedge goes.
pub(super) struct Spare {
    pub(super) node: usize,
    /// The connection that has responded, unless that is in the client's pool.
    pub(super) connection: Option<Arc<Transport>>,
}

impl Attempts {
    /// Probes the other endpoints and then the present one, round after round, until one responds.
    /// `measured_delay` is the time after which, by the client's measurements, such a request is late.
    pub(super) async fn until_an_endpoint_responds(&self, measured_delay: Duration) -> Spare {
        // On a slow cluster, a probe needs more time. Further ones would only add handshakes to the load.
        let usual_latency = measured_delay / 2;
        let mut probes = FuturesUnordered::new();

        for (earlier, node) in self.endpoints_to_probe().into_iter().cycle().enumerate() {
            probes.push(self.probe(node));

            let interval = if earlier + 1 < QUICK_PROBES { QUICK_INTERVAL } else { SLOW_INTERVAL };
            if let Ok(spare) = timeout(interval.max(usual_latency), first_success(&mut probes)).await {
                return spare;
            }
        }

        std::future::pending().await
    }

    fn endpoints_to_probe(&self) -> Vec<usize> {
        let is_endpoint = |node: usize| matches!(self.nodes[node].way, Way::Endpoint(_));
        let late = self.endpoint(self.current);

        // An endpoint that has sent a `Retry-After` gets no hedge before that time.
        let may_be_asked = |node: usize| self.nodes[node].ready_at.is_none_or(|at| at <= self.began.elapsed());
        let is_other = |&node: &usize| is_endpoint(node) && self.endpoint(node) != late && may_be_asked(node);
        let mut nodes = Vec::from_iter((0..self.nodes.len()).filter(is_other));

        let hedging = self.client.shared.hedging.lock();
        nodes.sort_by_key(|&node| hedging.lost_at(self.endpoint(node)));

        if is_endpoint(self.current) {
            nodes.push(self.current);
        }
        nodes
    }

    async fn probe(&self, node: usize) -> Option<Spare> {
        let pool = &self.client.shared.transport;

        // The endpoint may be a load balancer, and all pooled connections may lead to the node that is late.
        let connection = (node == self.current).then(|| Arc::new(pool.for_new_connection()));

        let transport = connection.as_ref().unwrap_or(pool);
        let answer = transport.probe(self.endpoint(node), &Request::get("/readyz"), PROBE_WITHIN).await.ok()?;

        // A proxy may refuse this path, but has still shown that the connection works.
        (!answer.status.is_server_error()).then_some(Spare { node, connection })
    }
}

/// Never returns if all probes fail.
async fn first_success(probes: &mut FuturesUnordered<impl Future<Output = Option<Spare>>>) -> Spare {
    while let Some(result) = probes.next().await {
        if let Some(spare) = result {
            return spare;
        }
    }

    std::future::pending().await
}
