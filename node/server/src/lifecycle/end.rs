//! The ways in which a node's process ends.
//!
//! For an ordinary stop, the binary calls [`Server::drain`], ends the worker threads, and calls [`Server::close`]. If
//! [`Server::join`] reports that the node was removed or that its disk is an old copy, the binary instead replaces the
//! process by a new one on the same ports.
//!
//! A disk is an *old copy* if it lacks writes or starts that the other members remember, as after a restore from a
//! snapshot.

use crate::error::ServerError;
use crate::lifecycle::reexec::reexec;
use crate::lifecycle::start::Server;
use crate::service::Readiness;

impl Server {
    /// Replaces this process by one that joins the cluster as a new node. Returns only if that fails.
    pub fn restart_as_new_node(&self) -> ServerError {
        tracing::warn!("this node was removed from its cluster: restarting as a new node");
        ServerError::Removed(reexec(self.bound.client, self.bound.peer))
    }

    /// Replaces this process by one that knows that its disk is an old copy. Returns only if that fails.
    pub fn restart_as_old_copy(&self) -> ServerError {
        tracing::warn!("the members remember a later start of this node, so its disk is an old copy: restarting");
        ServerError::System(reexec(self.bound.client, self.bound.peer))
    }

    /// Reports this node as draining. The returned future hands this node's conditional writes over to other nodes, and
    /// then announces the shutdown.
    ///
    /// The peer port must stay open until the future has finished. One replica evaluates the conditional writes of a
    /// key. Before another node takes that over, it asks on the peer port whether this node has finished the writes
    /// that it began.
    pub fn drain(&self) -> impl Future<Output = ()> + Send + use<> {
        self.ready.send_replace(Readiness::Draining);

        let evaluators = self.evaluators.clone();
        let network = self.network.clone();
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
