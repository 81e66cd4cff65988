//! The owners whose copies of a key a new leader must see (L2, L5).

use rondo_ring::topology::Handover;
use rondo_ring::{NodeId, Phase};

use crate::consistency_level::ConsistencyLevel;
use crate::plan::{Plan, Purpose, Scope};
use crate::quorum::{Decision, Quorum};

/// The owners to ask, and who of them copies from whom.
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
        if placement.phase != Phase::Filling {
            return Self { plan: request.anew(Purpose::Read(ConsistencyLevel::Quorum)), handovers: Vec::new() };
        }
        // A source for buckets with another N sends the rows of this one too.
        let mut handovers = view.topology().handovers(view.partition_of(*token));
        handovers.retain(|handover| placement.may_fill_old_owners() || !request.reads_from(handover.receiver));
        handovers.iter_mut().for_each(|handover| handover.sources.retain(|source| request.takes_writes(*source)));
        Self { plan: request.anew(Purpose::Write(ConsistencyLevel::Quorum)), handovers }
    }

    /// Whether these answers show every version that a majority has, or may get by copies.
    pub(super) fn decision(&self, answers: &Quorum) -> Decision {
        let mut votes = self.plan.quorum.clone();
        for owner in self.plan.write_set() {
            let origins = self.origins(owner.node);
            if origins.iter().any(|&node| answers.has_failed(node)) {
                votes.fail(owner.node);
            } else if !origins.iter().any(|&node| answers.is_asked(node)) {
                votes.ack(owner.node);
            }
        }
        votes.decision()
    }

    /// An owner, its sources, and theirs.
    fn origins(&self, owner: NodeId) -> Vec<NodeId> {
        let mut origins = vec![owner];
        loop {
            let copies = self.handovers.iter().filter(|handover| origins.contains(&handover.receiver));
            match copies.flat_map(|handover| &handover.sources).find(|source| !origins.contains(source)) {
                Some(&source) => origins.push(source),
                None => return origins,
            }
        }
    }
}
