//! Chooses the voters: the 1, 3 or 5 members that decide on the next topology (invariant T1 in `lib.rs`).
//!
//! They are chosen at bootstrap, and again whenever the members or the regions' replica slots change. Only *normal*
//! members qualify, which are neither leaving nor lost. Voters are spread over regions and zones, so that one failure
//! takes as few of them as possible.
//!
//! Voters belong in regions that store data, which are those with replica slots. The best choice there is called the
//! *final voters*. But when the slots move to other regions, the voters stay behind until the data has moved, so that
//! they can cancel the move. Otherwise this could happen:
//!
//! 1. The slots move from `eu` to `us`, and the voters move at once.
//! 2. While partitions are copied, their writes need replicas in both regions. Then the link fails.
//! 3. `us` lacks the data, and `eu` could continue alone only if the move were cancelled. But that takes a decision of
//!    the voters, which cannot reach `eu`. So neither region accepts writes.
//!
//! So such a move calls `choose_voters` twice. When the slots change, it keeps the voters in `eu`. When the last
//! partition has arrived, `should_voters_move` becomes true, and the second call picks the final voters in `us`.
//!
//! `self.places` holds the number of replica slots of each region, in order, such as `eu=3 us=2`. It is empty in a
//! cluster without regions. `FAULT_TOLERANT` is 3: the fewest voters or regions that keep a majority after one fails.

use std::collections::BTreeSet;

use super::{Topology, TopologyMember};
use crate::ids::NodeId;
use crate::regions::FAULT_TOLERANT;

/// How suitable a member is as the next voter. The lowest rank wins, and the fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct VoterRank {
    /// How many of the voters picked so far are in the member's region.
    voters_in_region: usize,
    /// The position of the member's region in the order of the replica slots.
    region_position: Option<usize>,
    voters_in_zone: usize,
    /// False for a current voter. This is compared before `is_down`, so a voter is not replaced just for being down.
    is_new_voter: bool,
    is_down: bool,
    id: NodeId,
}

impl Topology {
    /// Sets `self.voters`. `down` has the members that are down.
    ///
    /// Usually these are the final voters: the best choice in the regions with replica slots. But while data moves
    /// between regions, or most of the final voters are down, the voters are chosen within the regions that have voters
    /// now, provided that enough members remain there.
    pub(super) fn choose_voters(&mut self, down: &BTreeSet<NodeId>) {
        let voter_regions = BTreeSet::from_iter(self.voters.iter().map(|voter| self.region(*voter)));
        let in_voter_regions = Vec::from_iter(
            self.members.iter().filter(|member| member.is_normal() && voter_regions.contains(&member.region())),
        );
        // The voters can stay in their regions only if enough normal members are left there:
        //
        // - 3 if there are three or five voters, so that they still tolerate a failure.
        // - 1 if there is one voter.
        // - 1 at bootstrap. No region has voters then, so the list is empty, and `can_stay` is false.
        let can_stay = in_voter_regions.len() >= self.voters.len().clamp(1, FAULT_TOLERANT);

        self.voters = if can_stay && !self.may_voters_move(down) {
            self.voters_among(&in_voter_regions, down)
        } else {
            self.final_voters(down)
        };
    }

    /// Whether the voters should be chosen again: the final voters would be spread over the regions differently than
    /// the present ones, and nothing holds them back any more.
    pub(super) fn should_voters_move(&self, down: &BTreeSet<NodeId>) -> bool {
        if self.places.is_empty() {
            return false;
        }

        let final_regions = self.sorted_regions_of(&self.final_voters(down));
        final_regions != self.sorted_regions_of(&self.voters) && self.may_voters_move(down)
    }

    /// The region of each of these nodes, sorted and with duplicates.
    fn sorted_regions_of(&self, nodes: &[NodeId]) -> Vec<Option<&str>> {
        let mut regions = Vec::from_iter(nodes.iter().map(|node| self.region(*node)));
        regions.sort_unstable();
        regions
    }

    /// Whether the final voters may take over: no data is moving between regions, and a majority of them is up. Without
    /// that majority, they could not decide any further topology.
    fn may_voters_move(&self, down: &BTreeSet<NodeId>) -> bool {
        // `next` is the layout to which partitions are moving, if any are. `changes_regions` is true if the regions of
        // a partition's old and new replicas differ.
        let is_data_moving = self.next.is_some() && self.partitions().any(|partition| self.changes_regions(partition));
        !is_data_moving && self.are_final_voters_up(down)
    }

    /// Whether a majority of the final voters is up, so that they could decide.
    pub(super) fn are_final_voters_up(&self, down: &BTreeSet<NodeId>) -> bool {
        let voters = self.final_voters(down);
        let up = voters.iter().filter(|voter| !down.contains(voter)).count();
        up > voters.len() / 2
    }

    fn final_voters(&self, down: &BTreeSet<NodeId>) -> Vec<NodeId> {
        self.voters_among(&self.final_voter_candidates(), down)
    }

    /// Picks 1, 3 or 5 of the candidates, one at a time by their [rank](VoterRank). The result is sorted by id.
    ///
    /// Two examples with three regions:
    ///
    /// | candidates in `eu`, `us`, `ap` | picks | result |
    /// |---|---|---|
    /// | 3, 3, 3 | `eu us ap eu us` | All five vote. |
    /// | 3, 1, 1 | `eu us ap eu eu` | Only the first three vote, because losing `eu` would leave two of five. |
    fn voters_among(&self, candidates: &[&TopologyMember], down: &BTreeSet<NodeId>) -> Vec<NodeId> {
        let mut chosen: Vec<&TopologyMember> = Vec::new();
        for _ in 0..voter_count(candidates.len()) {
            let remaining = candidates.iter().copied().filter(|candidate| !chosen.contains(candidate));
            if let Some(best) = remaining.min_by_key(|candidate| self.voter_rank(candidate, &chosen, down)) {
                chosen.push(best);
            }
        }

        // Three voters in three regions survive the loss of any region. Five voters do not if one region has three of
        // them, so then only three are kept.
        let has_one_region_majority = chosen.iter().any(|voter| count_in_region_of(voter, &chosen) > chosen.len() / 2);
        if self.can_survive_loss_of_region() && has_one_region_majority {
            // The members were picked from the regions in turn, so the first three are spread as widely as possible.
            chosen.truncate(FAULT_TOLERANT);
        }

        chosen.sort_unstable_by_key(|voter| voter.id);
        chosen.iter().map(|voter| voter.id).collect()
    }

    fn voter_rank(&self, member: &TopologyMember, chosen: &[&TopologyMember], down: &BTreeSet<NodeId>) -> VoterRank {
        VoterRank {
            voters_in_region: count_in_region_of(member, chosen),
            region_position: member.region().and_then(|region| self.places.position(region)),
            voters_in_zone: chosen.iter().filter(|voter| voter.zone == member.zone).count(),
            is_new_voter: !self.voters.contains(&member.id),
            is_down: down.contains(&member.id),
            id: member.id,
        }
    }

    /// The members among which the final voters are chosen: the normal members of regions that have replica slots.
    fn final_voter_candidates(&self) -> Vec<&TopologyMember> {
        // With one or two regions that have slots, the first region gets all voters if it has three normal members. One
        // region would have the majority anyway, and a split only weakens it: with 3 + 2 voters, a cut link and one
        // failure among the 3 would stop all decisions.
        //
        // In a cluster without regions, `places.first()` is `None`, which selects the members that have no region.
        let in_first_region = Vec::from_iter(self.normal_members_in(self.places.first()));
        if !self.can_survive_loss_of_region() && in_first_region.len() >= FAULT_TOLERANT {
            return in_first_region;
        }

        let has_slots = |member: &TopologyMember| member.region().is_none_or(|region| self.places.of(region) > 0);
        self.members.iter().filter(|member| member.is_normal() && has_slots(member)).collect()
    }

    /// Whether enough regions have replica slots for the voters to survive the loss of any one.
    fn can_survive_loss_of_region(&self) -> bool {
        self.places.iter().len() >= FAULT_TOLERANT
    }
}

/// The number of `voters` that are in the same region as `member`.
fn count_in_region_of(member: &TopologyMember, voters: &[&TopologyMember]) -> usize {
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
