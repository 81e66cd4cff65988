//! Keeps two nodes from evaluating conditional writes of the same key at the same time.
//!
//! In an eventual bucket, one replica of a key evaluates the conditions of its writes. It is the key's *evaluator*.
//! While that role moves, two nodes could both find that a key is absent, and both create it. To prevent this (C31),
//! each replica remembers which nodes have recently read a key for a condition, and names them to the next such reader.
//! That reader then asks them for permission. If two ask each other, the write with the lower *ticket* goes first.
//!
//! The rules are in `coordinator/src/evaluators.rs`. This file puts their state, [`Evaluators`], behind a lock that the
//! workers share, and connects it to writes and to the requests of peers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::evaluators::{Evaluation, EvaluationPermission, Evaluators, Ticket};
use rondo_coordinator::{Now, ReplicaReply, ReplicaRequest, ReplyTo};
use rondo_ring::{NodeId, Token};

use crate::time::Clock;

/// How long a stopping node waits at most for its conditional writes.
const STOP_PATIENCE: Duration = Duration::from_secs(2);
/// How often it checks whether they have ended.
const STOP_POLL: Duration = Duration::from_millis(5);

/// The evaluators that this node knows of. All workers share them.
#[derive(Default)]
pub(crate) struct SharedEvaluators(Mutex<Evaluators>);

/// The ticket of a conditional write. Other evaluators may have to wait until it is dropped.
pub(super) struct HeldTicket {
    evaluators: Arc<SharedEvaluators>,
    token: Token,
    ticket: Ticket,
}

impl SharedEvaluators {
    /// Gives a conditional write its ticket. `token` is the hash of its key.
    pub(super) fn take_ticket(self: &Arc<Self>, token: Token) -> HeldTicket {
        HeldTicket { evaluators: self.clone(), token, ticket: self.0.lock().take_ticket(token) }
    }

    /// Turns an outgoing read into a read for a condition. The returned callback records the evaluators that the
    /// replica names, and then passes only the value to `reply`.
    pub(super) fn mark_read(
        self: &Arc<Self>,
        request: ReplicaRequest,
        reply: ReplyTo,
        clock: Clock,
    ) -> (ReplicaRequest, ReplyTo) {
        let ReplicaRequest::Read { key, want } = request else { return (request, reply) };
        let shared = self.clone();
        let token = key.token();

        let reply: ReplyTo = Box::new(move |result| match result {
            Ok(ReplicaReply::ValueAndEvaluators { value, evaluators }) => {
                shared.0.lock().on_named(token, &evaluators, clock.now());
                reply(Ok(ReplicaReply::Value(value)));
            }
            other => reply(other),
        });
        (ReplicaRequest::ReadForCondition { key, want }, reply)
    }

    /// Records that a peer reads a key for a condition. Returns a callback that adds the key's other evaluators, if
    /// there are any, to the reply.
    pub(super) fn on_read(&self, token: Token, reader: NodeId, reply: ReplyTo, now: Now) -> ReplyTo {
        let evaluators = self.0.lock().on_read(token, reader, now);
        if evaluators.is_empty() {
            return reply;
        }

        Box::new(move |result| match result {
            Ok(ReplicaReply::Value(value)) => {
                reply(Ok(ReplicaReply::ValueAndEvaluators { value, evaluators }));
            }
            other => reply(other),
        })
    }

    /// Responds to another evaluator that asks whether its write may go ahead. `asker` is that write's ticket and its
    /// node, which repeats the request until the response is true.
    pub(super) fn permits(&self, this: NodeId, token: Token, asker: (Ticket, NodeId), now: Now) -> bool {
        self.0.lock().permits(this, token, asker, now)
    }

    /// Whether [`hand_over`](Self::hand_over) has been called.
    pub(super) fn is_stopping(&self) -> bool {
        self.0.lock().is_stopping()
    }

    /// Leaves further conditional writes to the other replicas, and waits for those that this node has begun.
    pub(crate) async fn hand_over(&self) {
        self.0.lock().stop();

        let deadline = tokio::time::Instant::now() + STOP_PATIENCE;
        while self.0.lock().has_writes() && tokio::time::Instant::now() < deadline {
            tokio::time::sleep(STOP_POLL).await;
        }
    }
}

impl HeldTicket {
    /// Whether the write may go on, given the other evaluators that this node knows of.
    pub(super) fn permission_for(&self, evaluation: &Evaluation, now: Now) -> EvaluationPermission {
        self.evaluators.0.lock().permission_for(self.ticket, evaluation, now)
    }
}

impl Drop for HeldTicket {
    fn drop(&mut self) {
        self.evaluators.0.lock().finish(self.token, self.ticket);
    }
}
