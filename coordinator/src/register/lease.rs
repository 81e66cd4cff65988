//! The leader asks the other replicas for a lease, so that it can answer reads by itself (S9).

use std::sync::Arc;

use rondo_ring::{Epoch, NodeId, View};
use rondo_storage::store::Group;
use rondo_storage::versions::Round;

use super::{RegisterMessage, RegisterReply};
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::plan::{Plan, Purpose};
use crate::quorum::Decision;

/// Whether this node is the first to lead a group, by convention.
pub fn is_first(group: Group, view: &Arc<View>) -> bool {
    let (token, _) = view.partitions().tokens(group.partition);
    let plan = Plan::new(view, token, group.n, Purpose::Write(ConsistencyLevel::Quorum));
    plan.leaders().first() == Some(&plan.this)
}

/// The votes for one lease. Together with the leader, those who grant it are in every majority that could elect another
/// node.
#[derive(Debug)]
pub struct LeaseVotes(Plan);

impl LeaseVotes {
    /// Begins to ask. Also returns the messages to send. `None` while the partition moves: its next replicas need not know who
    /// has a lease.
    pub fn begin(group: Group, round: Round, view: &Arc<View>) -> Option<(Self, Vec<(NodeId, ReplicaRequest)>)> {
        let (token, _) = view.partitions().tokens(group.partition);
        let mut plan = Plan::new(view, token, group.n, Purpose::Write(ConsistencyLevel::Quorum));
        if !plan.write_only.is_empty() || !plan.owns() {
            return None;
        }
        plan.quorum.ack(plan.this);
        let request = || ReplicaRequest::Register(Box::new(RegisterMessage::Lease { group, round }));
        let messages = plan.reachable_in_write_set().into_iter().map(|replica| {
            plan.quorum.ask(replica);
            (replica, request())
        });
        let messages = messages.collect();
        Some((Self(plan), messages))
    }

    /// The epoch of the replicas that are asked.
    pub fn planned(&self) -> Epoch {
        self.0.epoch
    }

    /// Counts the reply of a replica.
    pub fn on_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) {
        match result {
            Ok(ReplicaReply::Register(RegisterReply::Promised)) => self.0.quorum.ack(from),
            _ => self.0.quorum.fail(from),
        }
    }

    /// Whether the lease is granted. `None`: not yet.
    pub fn decision(&self) -> Option<bool> {
        match self.0.quorum.decision() {
            Decision::Undecided => None,
            Decision::Satisfied => Some(true),
            Decision::Impossible => Some(false),
        }
    }
}
