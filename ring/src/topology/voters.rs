//! Which members decide on the next topology (T1).

use std::collections::BTreeSet;

use super::{Topology, TopologyMember};
use crate::ids::NodeId;
use crate::regions::FAULT_TOLERANT;

impl Topology {
    /// Chooses the voters. They stay in their regions while the data moves to other ones. If the link failed meanwhile, voters that
    /// had gone ahead could not tell the old replicas to go on without the new ones, and neither side would take writes.
    pub(super) fn choose_voters(&mut self, down: &BTreeSet<NodeId>) {
        let regions = BTreeSet::from_iter(self.voters.iter().map(|voter| self.region(*voter)));
        let staying = Vec::from_iter(self.members.iter().filter(|m| m.is_normal() && regions.contains(&m.region())));
        let can_stay = staying.len() >= self.voters.len().clamp(1, FAULT_TOLERANT);
        self.voters = match can_stay && !self.may_voters_move(down) {
            true => self.voters_among(&staying, down),
            false => self.final_voters(down),
        };
    }

    /// Whether the voters have stayed behind, and can follow the data now.
    pub(super) fn are_voters_due(&self, down: &BTreeSet<NodeId>) -> bool {
        let regions = |voters: &[NodeId]| {
            let mut regions = Vec::from_iter(voters.iter().map(|voter| self.region(*voter)));
            regions.sort_unstable();
            regions
        };
        !self.places.is_empty()
            && regions(&self.final_voters(down)) != regions(&self.voters)
            && self.may_voters_move(down)
    }

    fn may_voters_move(&self, down: &BTreeSet<NodeId>) -> bool {
        let is_data_moving = self.next.is_some() && self.partitions().any(|partition| self.changes_regions(partition));
        !is_data_moving && self.are_final_voters_up(down)
    }

    /// Whether the voters that the places call for could decide.
    pub(super) fn are_final_voters_up(&self, down: &BTreeSet<NodeId>) -> bool {
        let voters = self.final_voters(down);
        voters.iter().filter(|voter| !down.contains(voter)).count() > voters.len() / 2
    }

    fn final_voters(&self, down: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.voters_among(&self.candidates(), down)
    }

    /// 1, 3 or 5 voters, in as many regions and then zones as possible. The present ones stay where that allows it, also those
    /// that are down. Among the others, nodes that are up come first.
    fn voters_among(&self, candidates: &[&TopologyMember], down: &BTreeSet<NodeId>) -> Vec<NodeId> {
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
        voters.sort_unstable_by_key(|voter| voter.id);
        voters.iter().map(|voter| voter.id).collect()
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
