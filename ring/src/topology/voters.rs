//! Which members decide on the next topology (T1).

use std::collections::BTreeSet;

use super::{Topology, TopologyMember};
use crate::ids::NodeId;
use crate::regions::FAULT_TOLERANT;

impl Topology {
    /// Chooses 1, 3 or 5 voters, in as many regions and then zones as possible. The present ones stay where that allows it,
    /// also those that are down. Among the others, nodes that are up come first.
    pub(super) fn choose_voters(&mut self, down: &BTreeSet<NodeId>) {
        let candidates = self.candidates();
        let mut voters: Vec<&TopologyMember> = Vec::new();
        for _ in 0..voter_count(candidates.len()) {
            let rank = |m: &&&TopologyMember| {
                let region = (in_region_of(m, &voters), m.region().and_then(|region| self.places.position(region)));
                let neighbours = voters.iter().filter(|voter| voter.zone == m.zone).count();
                (region, neighbours, !self.voters.contains(&m.id), down.contains(&m.id), m.id)
            };
            let free = candidates.iter().filter(|m| !voters.contains(*m));
            voters.extend(free.min_by_key(rank).copied());
        }
        // One voter in each of three regions outlives the loss of any. Five do not if most are in one.
        if self.outlives_a_region() && voters.iter().any(|voter| in_region_of(voter, &voters) > voters.len() / 2) {
            voters.truncate(FAULT_TOLERANT);
        }
        self.voters = voters.iter().map(|m| m.id).collect();
        self.voters.sort_unstable();
    }

    /// The normal members of the regions with places. Of two regions one has the majority anyway. Voters in the other would
    /// only make it need more of its own during a cut, so the first region has all, unless it is too small.
    fn candidates(&self) -> Vec<&TopologyMember> {
        let first = Vec::from_iter(self.normal_in(self.places.first()));
        if !self.outlives_a_region() && first.len() >= FAULT_TOLERANT {
            return first;
        }
        let has_places = |m: &&TopologyMember| m.region().is_none_or(|region| self.places.of(region) > 0);
        self.members.iter().filter(|m| m.is_normal()).filter(has_places).collect()
    }

    fn outlives_a_region(&self) -> bool {
        self.places.iter().len() >= FAULT_TOLERANT
    }
}

fn in_region_of(member: &TopologyMember, voters: &[&TopologyMember]) -> usize {
    voters.iter().filter(|voter| voter.region() == member.region()).count()
}

/// An even number of voters would tolerate no more failures than one voter less.
fn voter_count(members: usize) -> usize {
    match members {
        0..=2 => 1,
        3 | 4 => 3,
        _ => 5,
    }
}
