//! The ways in which a node's process ends.

use crate::error::ServerError;
use crate::lifecycle::reexec::reexec;
use crate::lifecycle::start::Server;
use crate::service::Readiness;

impl Server {
    /// Replaces this process by one that joins the cluster as a new node. Returns only if that fails.
    pub fn begin_again(&self) -> ServerError {
        tracing::warn!("this node was removed from its cluster: restarting as a new node");
        let (client, peer) = self.bound;
        ServerError::Removed(reexec(client, peer))
    }

    /// Replaces this process by one that knows that its disk is an old copy. Returns only if that fails.
    pub fn start_again(&self) -> ServerError {
        tracing::warn!("the members remember a later start of this node, so its disk is an old copy: restarting");
        let (client, peer) = self.bound;
        ServerError::System(reexec(client, peer))
    }

    /// Reports this node as draining. The peer port must stay open until this has ended, because the next evaluator of a key
    /// asks there whether this node has finished its conditional writes.
    pub fn drain(&self) -> impl Future<Output = ()> + Send + use<> {
        self.ready.send_replace(Readiness::Draining);

        let (evaluators, network) = (self.evaluators.clone(), self.network.clone());
        async move {
            evaluators.hand_over().await;
            network.announce_shutdown();
        }
    }

    /// Closes the store. The workers must have ended.
    pub fn close(self) -> Result<(), ServerError> {
        Ok(self.local.store().close()?)
    }
}
