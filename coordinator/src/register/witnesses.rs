//! The replicas whose copies of a key a new leader must see (L2, L5).

use rondo_ring::topology::{Handover, Placement};
use rondo_ring::{NodeId, PartitionId, Phase, Replication, View};

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::plan::{Plan, Purpose, Scope};
use crate::quorum::{Decision, Quorum};

/// The replicas to ask, and who of them copies from whom.
#[derive(Debug)]
pub(super) struct Witnesses {
    /// Has no votes.
    pub(super) plan: Plan,
    handovers: Vec<Handover>,
}

impl Witnesses {
    pub(super) fn of(request: &Plan) -> Self {
        let Scope { view, token, n, .. } = &request.scope;
        let placement = view.placement(*token, *n);
        let purpose = if placement.phase == Phase::Filling { Purpose::Write } else { Purpose::Read };
        let handovers = handovers(view, view.partition_of(*token), &placement);
        Self { plan: request.anew(purpose(ConsistencyLevel::Quorum)), handovers }
    }

    /// Whether these answers show every version that a majority has, or may get by copies.
    pub(super) fn decision(&self, answers: &Quorum) -> Decision {
        let mut votes = self.plan.quorum.clone();
        for replica in self.plan.write_set() {
            let origins = origins(&self.handovers, replica.node);
            if origins.iter().any(|&node| answers.has_failed(node)) {
                votes.fail(replica.node);
            } else if !origins.iter().any(|&node| answers.is_asked(node)) {
                votes.ack(replica.node);
            }
        }
        votes.decision()
    }
}

/// Whether the replicas that `vote` suffice to elect a leader, and to let it serve any key of the partition.
pub fn can_have_leader(view: &View, partition: PartitionId, n: Replication, vote: impl Fn(NodeId) -> bool) -> bool {
    let placement = view.placement_of(partition, n);
    let handovers = handovers(view, partition, &placement);
    Quorum::of(view.topology(), &placement, (LevelUse::Write, ConsistencyLevel::Quorum), "")
        .is_met_by(|replica| origins(&handovers, replica).into_iter().all(&vote))
}

/// The copies that are under way.
fn handovers(view: &View, partition: PartitionId, placement: &Placement<'_>) -> Vec<Handover> {
    if placement.phase != Phase::Filling {
        return Vec::new();
    }
    // A source for buckets with another N sends the rows of this one too.
    let mut handovers = view.topology().handovers(partition);
    handovers
        .retain(|handover| placement.may_fill_old_replicas() || !placement.read_set().contains(&handover.receiver));
    handovers.iter_mut().for_each(|handover| handover.sources.retain(|source| placement.takes_writes(*source)));
    handovers
}

/// A replica, its sources, and theirs.
fn origins(handovers: &[Handover], replica: NodeId) -> Vec<NodeId> {
    let mut origins = vec![replica];
    loop {
        let copies = handovers.iter().filter(|handover| origins.contains(&handover.receiver));
        match copies.flat_map(|handover| &handover.sources).find(|source| !origins.contains(source)) {
            Some(&source) => origins.push(source),
            None => return origins,
        }
    }
}
