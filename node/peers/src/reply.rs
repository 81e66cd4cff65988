//! A guard around the callback that receives the result of an operation sent to a peer.
//!
//! Every operation must get exactly one result (P1), even if its queue or connection is dropped.

use rondo_coordinator::{ReplicaError, ReplicaReply, ReplyTo};

/// Calls its callback exactly once. If it is dropped before [`Reply::send`], the result is `Lost`, which means that the
/// peer may or may not have carried out the operation.
pub(super) struct Reply(Option<ReplyTo>);

impl Reply {
    pub(super) fn new(reply: ReplyTo) -> Self {
        Self(Some(reply))
    }

    pub(super) fn send(mut self, result: Result<ReplicaReply, ReplicaError>) {
        if let Some(reply) = self.0.take() {
            reply(result);
        }
    }
}

impl Drop for Reply {
    fn drop(&mut self) {
        if let Some(reply) = self.0.take() {
            reply(Err(ReplicaError::Lost));
        }
    }
}
