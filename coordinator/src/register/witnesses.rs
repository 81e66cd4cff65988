//! Determines the *witnesses* of a linearizable key: the replicas whose copies a new leader must read before it serves
//! the key (L2, L5).
//!
//! Normally any majority will do. But in the phase `Filling` of a partition's move, its new replicas (*receivers*) copy
//! it from other nodes (*sources*). Copying can spread a version that the leader has not seen. Say the replicas change
//! from n1, n2, n3 to n1, n2, n4, and n4 copies from n1:
//!
//! 1. An old leader leaves an unfinished write on n1 only.
//! 2. A new leader reads n2 and n3, and responds as if that write had never happened.
//! 3. n4 copies the version from n1. Now a majority of the new replicas has it, and a read could return it.
//!
//! So during the copy the leader also needs a majority of the new replicas. And a receiver counts only once its sources
//! have replied too, because it may copy from them after its own reply. In the example, every majority of the new
//! replicas then involves n1.

use rondo_ring::topology::{IncomingReplica, Placement};
use rondo_ring::{NodeId, PartitionId, Phase, Replication, View};

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::plan::{Plan, QuorumPurpose, RequestScope};
use crate::quorum::{Decision, Quorum};

/// The replicas that the leader asks, and which of them copy from which.
#[derive(Debug)]
pub(super) struct Witnesses {
    /// The replicas to ask, and the votes that are needed. Its `quorum` stays empty, and is cloned to count votes.
    pub(super) plan: Plan,
    /// The copies under way, each with one receiver and its sources.
    copies: Vec<IncomingReplica>,
}

impl Witnesses {
    /// The witnesses for a request with this plan.
    pub(super) fn of(request: &Plan) -> Self {
        let RequestScope { view, token, n, .. } = &request.scope;
        let placement = view.placement(*token, *n);

        // A write during a move needs a majority of both the old and the new replicas. So do the witnesses, which
        // therefore take the plan of a write, although they are only read.
        let purpose = if placement.phase == Phase::Filling {
            QuorumPurpose::Write(ConsistencyLevel::Quorum)
        } else {
            QuorumPurpose::Read(ConsistencyLevel::Quorum)
        };

        let copies = copies_under_way(view, view.partition_of(*token), &placement);
        Self { plan: request.with_fresh_votes(purpose), copies }
    }

    /// Whether the replies so far show every version that a majority has, or may get by copying.
    ///
    /// `replies` only serves as a record of each node's state. The caller has already asked every witness, so a node
    /// that is no longer awaited (`is_asked`) and has not failed has replied.
    pub(super) fn decision(&self, replies: &Quorum) -> Decision {
        let mut votes = self.plan.quorum.clone();

        for replica in self.plan.write_set() {
            let nodes = replica_and_sources(&self.copies, replica.node);
            if nodes.iter().any(|&node| replies.has_failed(node)) {
                votes.fail(replica.node);
            } else if !nodes.iter().any(|&node| replies.is_asked(node)) {
                votes.ack(replica.node);
            }
        }

        votes.decision()
    }
}

/// Whether the replicas for which `vote` is true are enough to elect a leader, and to let it serve any key of the
/// partition.
pub fn can_have_leader(view: &View, partition: PartitionId, n: Replication, vote: impl Fn(NodeId) -> bool) -> bool {
    let placement = view.placement_of(partition, n);
    let copies = copies_under_way(view, partition, &placement);

    // A majority does not depend on the client's site.
    let any_site = "";
    let majority = Quorum::of(view.topology(), &placement, (LevelUse::Write, ConsistencyLevel::Quorum), any_site);
    majority.is_met_by(|replica| replica_and_sources(&copies, replica).into_iter().all(&vote))
}

/// The copies of the partition that are under way, as far as they concern the buckets with this placement.
fn copies_under_way(view: &View, partition: PartitionId, placement: &Placement<'_>) -> Vec<IncomingReplica> {
    if placement.phase != Phase::Filling {
        return Vec::new();
    }

    // Buckets with different N have different replicas, and `handovers` lists the partition's copies for all of them.
    // All matter, because a source sends the rows of this bucket too, even if it was chosen for another N.
    let mut copies = view.topology().handovers(partition);
    // A receiver that already serves this bucket copies only the rows of other buckets, so it is left out. That does
    // not hold if the move changes the bucket's number of replicas (`may_fill_old_replicas`).
    if !placement.may_fill_old_replicas() {
        copies.retain(|copy| !placement.read_set().contains(&copy.receiver));
    }

    // Only this bucket's replicas can supply its rows.
    for copy in &mut copies {
        copy.sources.retain(|source| placement.takes_writes(*source));
    }
    copies
}

/// A replica, the nodes from which it copies, the nodes from which those copy, and so on.
fn replica_and_sources(copies: &[IncomingReplica], replica: NodeId) -> Vec<NodeId> {
    let mut nodes = vec![replica];
    loop {
        let incoming = copies.iter().filter(|copy| nodes.contains(&copy.receiver));
        let new_source = incoming.flat_map(|copy| &copy.sources).find(|source| !nodes.contains(source));

        match new_source {
            Some(&source) => nodes.push(source),
            None => return nodes,
        }
    }
}
