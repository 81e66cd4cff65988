//! Counts the votes for a lease, with which the leader of a partition can answer reads from its own copy.
//!
//! A replica that grants a lease helps to elect no other leader until the lease ends (S9). The driver asks for a lease
//! for a whole [`LeaderGroup`]: the keys of one partition in buckets with the same N. It sends the messages that
//! [`LeaseVotes::begin`] returns, and passes the replies back.

use std::sync::Arc;

use rondo_ring::{Epoch, NodeId, View};
use rondo_storage::store::LeaderGroup;
use rondo_storage::versions::Round;

use super::{RegisterMessage, RegisterReply};
use crate::consistency_level::ConsistencyLevel;
use crate::message::{ReplicaError, ReplicaReply, ReplicaRequest};
use crate::plan::{Plan, QuorumPurpose};
use crate::quorum::Decision;

/// Whether this node is the first choice as the leader of a group.
pub fn is_first(group: LeaderGroup, view: &Arc<View>) -> bool {
    let plan = group_plan(group, view);
    plan.leaders().first() == Some(&plan.this)
}

/// Plans for a majority of the group's replicas.
fn group_plan(group: LeaderGroup, view: &Arc<View>) -> Plan {
    let (token, _) = view.partitions().tokens(group.partition);
    Plan::new(view, token, group.n, QuorumPurpose::Write(ConsistencyLevel::Quorum))
}

/// The votes for one lease. It needs a majority, so every majority that could elect another node includes the leader or
/// a replica that has granted the lease.
#[derive(Debug)]
pub struct LeaseVotes {
    /// The replicas, and the count of their votes (`plan.quorum`). `plan.this` is this node.
    plan: Plan,
}

impl LeaseVotes {
    /// Begins the vote, and returns the messages to send. Returns `None` if this node can have no lease. `round` is the
    /// term in which this node leads the group.
    pub fn begin(group: LeaderGroup, round: Round, view: &Arc<View>) -> Option<(Self, Vec<(NodeId, ReplicaRequest)>)> {
        let mut plan = group_plan(group, view);

        // A partition that moves has no lease, because its new replicas might not know of the lease, and could elect
        // another leader. `write_only` lists the extra replicas that take writes during a move.
        let is_moving = !plan.write_only.is_empty();
        // `owns` is true if this node is a replica that serves reads.
        if is_moving || !plan.owns() {
            return None;
        }

        plan.quorum.ack(plan.this);

        let replicas = plan.reachable_in_write_set();
        let mut messages = Vec::with_capacity(replicas.len());
        for replica in replicas {
            plan.quorum.ask(replica);
            let request = ReplicaRequest::Register(Box::new(RegisterMessage::Lease { group, round }));
            messages.push((replica, request));
        }

        Some((Self { plan }, messages))
    }

    /// The epoch of the topology whose replicas are asked.
    pub fn planned(&self) -> Epoch {
        self.plan.epoch
    }

    /// Counts the reply of a replica.
    pub fn on_reply(&mut self, from: NodeId, result: &Result<ReplicaReply, ReplicaError>) {
        match result {
            Ok(ReplicaReply::Register(RegisterReply::Promised)) => self.plan.quorum.ack(from),
            _ => self.plan.quorum.fail(from),
        }
    }

    /// Whether the lease is granted, or `None` while that depends on further replies.
    pub fn decision(&self) -> Option<bool> {
        match self.plan.quorum.decision() {
            Decision::Undecided => None,
            Decision::Satisfied => Some(true),
            Decision::Impossible => Some(false),
        }
    }
}
