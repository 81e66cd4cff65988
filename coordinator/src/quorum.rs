//! Vote counting for R and W.
//!
//! It follows the put core of Riak KV. Results are added one at a time. After each, the tally tells whether there are
//! enough votes, whether there can still be enough, and how many there are. It does not know what the votes are about.

use rondo_ring::{NodeId, ReplicationFactor};
use smallvec::SmallVec;

use crate::consistency_level::ConsistencyLevel;

/// The state of one owner's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    /// The owner was not asked yet.
    Open,
    /// The owner was asked.
    Asked,
    /// The owner has voted, or a fallback has voted for it.
    Cast,
    /// The owner will not vote.
    Failed,
    /// The owner will not vote, but a fallback may vote for it.
    FallbackAsked,
}

/// A fallback that was asked in place of an owner.
#[derive(Clone, Copy, Debug)]
struct Fallback {
    node: NodeId,
    owner: NodeId,
    counts: bool,
}

/// The state of a tally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// More votes are needed, and they may still come.
    Undecided,
    /// There are enough votes.
    Satisfied,
    /// There cannot be enough votes: too many owners failed, or there are too few owners.
    Impossible,
}

/// The votes needed from a set of owners: from all of them, or from those of one zone.
#[derive(Clone, Copy, Debug)]
struct RequiredVotes {
    /// A bit for each owner, in the order of `Quorum::owners`.
    of: u16,
    votes: u8,
}

#[derive(Clone, Copy, Debug)]
struct Owner {
    node: NodeId,
    vote: Vote,
}

/// The tally of R or W for one request over the owners of its key. Each owner counts at most once, through its own vote
/// or that of a fallback, and its first result is final.
///
/// While a partition changes hands, a write needs votes from its old and from its new owners ([`add_set`]). An owner
/// that stays is in both sets, and its one vote counts in both.
///
/// [`add_set`]: Self::add_set
#[derive(Clone, Debug)]
pub struct Quorum {
    n: u8,
    owners: SmallVec<[Owner; 7]>,
    needs: SmallVec<[RequiredVotes; 3]>,
    /// The first set of owners, as bits. The answer to the client reports its votes.
    reported: u16,
    /// The owners that are in every set, as bits.
    common: u16,
    /// The votes needed from the first set.
    required: u8,
    /// Fallbacks that were asked. Empty unless an owner is missing in a sloppy quorum.
    fallbacks: Vec<Fallback>,
}

impl Quorum {
    /// Creates a tally. `owners` are distinct. A cluster smaller than N has fewer than N owners. Then `all` means these,
    /// and `quorum` their majority; a number that is greater is impossible from the start. `zone_of` returns an owner's
    /// zone; `own_zone` is the zone of the coordinating node.
    pub fn new<'a>(
        n: ReplicationFactor,
        level: ConsistencyLevel,
        owners: &[NodeId],
        zone_of: impl Fn(NodeId) -> &'a str,
        own_zone: &str,
    ) -> Self {
        let (owned, needs) = (SmallVec::new(), SmallVec::new());
        let mut quorum = Self {
            n: n.get(),
            owners: owned,
            needs,
            reported: 0,
            common: u16::MAX,
            required: 0,
            fallbacks: Vec::new(),
        };
        quorum.add_set(n, level, owners, zone_of, own_zone);
        quorum.reported = quorum.set_of(|_| true);
        quorum.required = quorum.needs.iter().map(|need| need.votes).sum();
        quorum
    }

    /// Adds a set of owners whose votes are needed as well. Both sets together have at most 14 owners. In a resize
    /// they have different N, and a number that is meant for the larger one counts as all of the smaller one.
    pub fn add_set<'a>(
        &mut self,
        n: ReplicationFactor,
        level: ConsistencyLevel,
        owners: &[NodeId],
        zone_of: impl Fn(NodeId) -> &'a str,
        own_zone: &str,
    ) {
        for &node in owners {
            if !self.owners.iter().any(|owner| owner.node == node) {
                self.owners.push(Owner { node, vote: Vote::Open });
            }
        }
        let all = self.set_of(|node| owners.contains(&node));
        self.common &= all;
        let in_zone = |zone: &str| self.set_of(|node| owners.contains(&node) && zone_of(node) == zone);
        let majority_of = |of: u16| RequiredVotes { of, votes: of.count_ones() as u8 / 2 + 1 };
        let counted = |votes| RequiredVotes { of: all, votes };
        let (most, n) = (n.get(), (owners.len() as u8).clamp(1, n.get()));
        match level {
            ConsistencyLevel::Count(count) => self.needs.push(counted(count.min(most))),
            ConsistencyLevel::One => self.needs.push(counted(1)),
            ConsistencyLevel::All => self.needs.push(counted(n)),
            ConsistencyLevel::LocalQuorum if in_zone(own_zone) != 0 => {
                self.needs.push(majority_of(in_zone(own_zone)));
            }
            ConsistencyLevel::Quorum | ConsistencyLevel::LocalQuorum => self.needs.push(counted(n / 2 + 1)),
            ConsistencyLevel::EachQuorum => {
                let zones: SmallVec<[u16; 7]> = owners.iter().map(|&node| in_zone(zone_of(node))).collect();
                let first_of_zone = |(index, zone): &(usize, &u16)| !zones[..*index].contains(zone);
                self.needs.extend(zones.iter().enumerate().filter(first_of_zone).map(|(_, &zone)| majority_of(zone)));
            }
        }
    }

    /// Returns the owners for which the predicate is true, as bits.
    fn set_of(&self, is_member: impl Fn(NodeId) -> bool) -> u16 {
        let bits = self.owners.iter().enumerate().filter(|(_, owner)| is_member(owner.node));
        bits.fold(0, |bits, (index, _)| bits | 1 << index)
    }

    /// Returns N of the bucket.
    pub fn n(&self) -> u8 {
        self.n
    }

    /// Returns the number of votes needed from the first set of owners.
    pub fn required(&self) -> u8 {
        self.required
    }

    /// Returns the number of votes cast in the first set of owners, including those that are not needed.
    pub fn acked(&self) -> u8 {
        self.count(self.reported, &[Vote::Cast])
    }

    /// Records that the owner was asked.
    pub fn ask(&mut self, node: NodeId) {
        self.change(node, &[Vote::Open], Vote::Asked);
    }

    /// Counts the vote or acknowledgement of an owner, or of a fallback for it. Other nodes and repeated results change
    /// nothing.
    pub fn ack(&mut self, node: NodeId) {
        if self.change(node, &[Vote::Open, Vote::Asked], Vote::Cast) || self.fallbacks.is_empty() {
            return;
        }
        if let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node) {
            let owner = self.fallbacks[index].owner;
            // A repeated result casts no vote, and `counts` keeps its value.
            let cast = self.change(owner, &[Vote::Open, Vote::Asked, Vote::FallbackAsked], Vote::Cast);
            self.fallbacks[index].counts |= cast;
        }
    }

    /// Records that an owner, or a fallback for it, failed, refused or is not trusted.
    pub fn fail(&mut self, node: NodeId) {
        let has_fallback = self.fallbacks.iter().any(|fallback| fallback.owner == node);
        let left = if has_fallback { Vote::FallbackAsked } else { Vote::Failed };
        self.change(node, &[Vote::Open, Vote::Asked], left);
        if let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node && !fallback.counts) {
            let owner = self.fallbacks.swap_remove(index).owner;
            if !self.fallbacks.iter().any(|fallback| fallback.owner == owner) {
                self.change(owner, &[Vote::FallbackAsked], Vote::Failed);
            }
        }
    }

    /// Records that the fallback `node` is asked in place of `owner`. The owner may still vote itself.
    pub fn add_fallback(&mut self, owner: NodeId, node: NodeId) {
        self.change(owner, &[Vote::Failed], Vote::FallbackAsked);
        self.fallbacks.push(Fallback { node, owner, counts: false });
    }

    /// Takes over the votes of the owners that are in both tallies, and the fallbacks for them. A node counts once: one
    /// that was asked as a fallback does not vote as an owner as well.
    pub fn take_over(&mut self, before: &Self) {
        for owner in &mut self.owners {
            let known = before.owners.iter().find(|known| known.node == owner.node);
            owner.vote = known.map_or(Vote::Open, |known| known.vote);
        }
        let stays = |fallback: &&Fallback| self.owners.iter().any(|owner| owner.node == fallback.owner);
        self.fallbacks = before.fallbacks.iter().filter(stays).copied().collect();
        for index in 0..self.fallbacks.len() {
            self.change(self.fallbacks[index].node, &[Vote::Open], Vote::Failed);
        }
    }

    /// Records that the owner must be asked again. A vote that it has cast does not count any more.
    pub fn reopen(&mut self, owner: NodeId) {
        self.change(owner, &[Vote::Asked, Vote::Cast], Vote::Open);
    }

    /// Records that an owner that has failed may be asked again.
    pub(crate) fn forgive(&mut self, owner: NodeId) {
        self.change(owner, &[Vote::Failed], Vote::Open);
    }

    /// Returns true if the node is an owner before and after the move.
    pub fn is_in_all_sets(&self, node: NodeId) -> bool {
        self.set_of(|owner| owner == node) & self.common != 0
    }

    /// Returns true if the owner was not asked yet, or must be asked again.
    pub fn is_open(&self, owner: NodeId) -> bool {
        self.owners.iter().any(|known| known.node == owner && known.vote == Vote::Open)
    }

    /// Returns true if the owner was asked and has not replied.
    pub fn is_asked(&self, owner: NodeId) -> bool {
        self.owners.iter().any(|known| known.node == owner && known.vote == Vote::Asked)
    }

    /// Clears all votes cast, for a second round.
    pub fn reset_votes(&mut self) {
        let cast = self.owners.iter_mut().filter(|owner| owner.vote == Vote::Cast);
        cast.for_each(|owner| owner.vote = Vote::Open);
    }

    /// Returns true if the owner will not vote and no fallback votes for it.
    pub fn has_failed(&self, owner: NodeId) -> bool {
        self.owners.iter().any(|known| known.node == owner && known.vote == Vote::Failed)
    }

    /// Returns true if the owner has not replied and no fallback was asked for it.
    pub fn awaits(&self, owner: NodeId) -> bool {
        let silent = |known: &Owner| known.node == owner && matches!(known.vote, Vote::Open | Vote::Asked);
        self.owners.iter().any(silent) && !self.fallbacks.iter().any(|fallback| fallback.owner == owner)
    }

    /// Returns true if a reply of the owner, or of a fallback for it, is outstanding and would count.
    pub(crate) fn is_pending(&self, owner: NodeId) -> bool {
        self.count(self.set_of(|node| node == owner), &[Vote::Asked, Vote::FallbackAsked]) > 0
    }

    /// Returns true if a fallback cast one of the votes.
    pub fn counts_fallbacks(&self) -> bool {
        self.fallbacks.iter().any(|fallback| fallback.counts)
    }

    /// Returns the number of votes that owners cast themselves.
    pub fn acked_by_owners(&self) -> u8 {
        let by_fallback = |node| self.fallbacks.iter().any(|fallback| fallback.counts && fallback.owner == node);
        self.count(self.reported & self.set_of(|node| !by_fallback(node)), &[Vote::Cast])
    }

    /// Changes the owner's vote to `to` if it is one of `from`. Returns true if it was.
    fn change(&mut self, node: NodeId, from: &[Vote], to: Vote) -> bool {
        let found = self.owners.iter_mut().find(|owner| owner.node == node && from.contains(&owner.vote));
        found.map(|owner| owner.vote = to).is_some()
    }

    /// Returns the state of the tally.
    pub fn decision(&self) -> Decision {
        let missing = |votes: &[Vote]| self.needs.iter().any(|need| self.count(need.of, votes) < need.votes);
        if !missing(&[Vote::Cast]) {
            Decision::Satisfied
        } else if missing(&[Vote::Cast, Vote::Asked, Vote::Open, Vote::FallbackAsked]) {
            Decision::Impossible
        } else {
            Decision::Undecided
        }
    }

    /// Returns true if more owners must be asked than have voted or were asked, and `node` is one that can be asked.
    pub fn wants(&self, node: NodeId) -> bool {
        self.lacks(node, &[Vote::Cast, Vote::Asked, Vote::FallbackAsked])
    }

    /// Returns true if `node` was not asked yet and its vote could help if the owners that were asked stay silent.
    pub fn could_use(&self, node: NodeId) -> bool {
        self.lacks(node, &[Vote::Cast])
    }

    fn lacks(&self, node: NodeId, counted: &[Vote]) -> bool {
        let Some(index) = self.owners.iter().position(|owner| owner.node == node && owner.vote == Vote::Open) else {
            return false;
        };
        self.needs.iter().any(|need| need.of & 1 << index != 0 && self.count(need.of, counted) < need.votes)
    }

    /// Returns how many owners of a set have one of these votes.
    fn count(&self, of: u16, votes: &[Vote]) -> u8 {
        let counted = |(index, owner): &(usize, &Owner)| of & 1 << index != 0 && votes.contains(&owner.vote);
        self.owners.iter().enumerate().filter(counted).count() as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn n(n: u8) -> ReplicationFactor {
        ReplicationFactor::new(n).unwrap()
    }

    fn nodes(count: u128) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    /// Nodes 1–3 are in zone a, 4–5 in b, 6 in c.
    fn zone_of(node: NodeId) -> &'static str {
        match node.0 {
            1..=3 => "a",
            4..=5 => "b",
            _ => "c",
        }
    }

    fn quorum(n_: u8, level: ConsistencyLevel, owners: u128) -> Quorum {
        Quorum::new(n(n_), level, &nodes(owners), zone_of, "a")
    }

    #[test]
    fn required_for_every_n_and_word() {
        for n_ in 1..=7 {
            let required = |level| quorum(n_, level, u128::from(n_)).required();
            assert_eq!(required(ConsistencyLevel::One), 1);
            assert_eq!(required(ConsistencyLevel::All), n_);
            assert_eq!(required(ConsistencyLevel::Quorum), n_ / 2 + 1);
            assert!((1..=n_).all(|count| required(ConsistencyLevel::Count(count)) == count));
        }
    }

    /// C2, C4: an owner counts once, even if it replies again. Other nodes never count.
    #[test]
    fn a_node_counts_once() {
        let mut tally = quorum(3, ConsistencyLevel::Count(2), 3);
        tally.ack(NodeId(1));
        tally.ack(NodeId(1));
        tally.ack(NodeId(9));
        assert_eq!((tally.acked(), tally.decision()), (1, Decision::Undecided));
        tally.fail(NodeId(1));
        tally.fail(NodeId(2));
        tally.ack(NodeId(2));
        assert_eq!((tally.acked(), tally.decision()), (1, Decision::Undecided));
        tally.ack(NodeId(3));
        assert_eq!((tally.acked(), tally.decision()), (2, Decision::Satisfied));
    }

    #[test]
    fn it_is_impossible_as_soon_as_too_many_failed() {
        let mut tally = quorum(5, ConsistencyLevel::Quorum, 5);
        tally.fail(NodeId(1));
        tally.fail(NodeId(2));
        assert_eq!(tally.decision(), Decision::Undecided);
        tally.fail(NodeId(3));
        assert_eq!(tally.decision(), Decision::Impossible);
    }

    #[test]
    fn a_small_cluster_meets_what_its_nodes_can() {
        assert_eq!(quorum(3, ConsistencyLevel::Count(2), 1).decision(), Decision::Impossible);
        for (level, members, required) in [
            (ConsistencyLevel::Quorum, 1, 1),
            (ConsistencyLevel::Quorum, 2, 2),
            (ConsistencyLevel::All, 2, 2),
            (ConsistencyLevel::Quorum, 0, 1),
        ] {
            let tally = quorum(3, level, members);
            let expected = if members == 0 { Decision::Impossible } else { Decision::Undecided };
            assert_eq!((tally.required(), tally.decision(), tally.n()), (required, expected, 3));
        }
    }

    #[test]
    fn a_local_quorum_counts_only_its_zone() {
        let mut tally = quorum(6, ConsistencyLevel::LocalQuorum, 6);
        assert_eq!(tally.required(), 2);
        [4, 5, 6, 1].into_iter().for_each(|node| tally.ack(NodeId(node)));
        assert_eq!((tally.decision(), tally.acked()), (Decision::Undecided, 4));
        tally.fail(NodeId(2));
        assert_eq!(tally.decision(), Decision::Undecided);
        tally.ack(NodeId(3));
        assert_eq!(tally.decision(), Decision::Satisfied);
    }

    #[test]
    fn a_zone_without_owners_takes_a_majority_of_all() {
        let owners = nodes(3);
        let tally = Quorum::new(n(3), ConsistencyLevel::LocalQuorum, &owners, zone_of, "z");
        assert_eq!(tally.required(), 2);
    }

    #[test]
    fn each_quorum_takes_a_majority_in_every_zone() {
        let mut tally = quorum(6, ConsistencyLevel::EachQuorum, 6);
        assert_eq!(tally.required(), 2 + 2 + 1);
        [1, 2, 3, 4, 5].into_iter().for_each(|node| tally.ack(NodeId(node)));
        assert_eq!(tally.decision(), Decision::Undecided);
        let mut failed = tally.clone();
        failed.fail(NodeId(6));
        assert_eq!(failed.decision(), Decision::Impossible);
        tally.ack(NodeId(6));
        assert_eq!(tally.decision(), Decision::Satisfied);
    }

    /// A write while node 3 hands the partition to node 6: two owners that stay satisfy both sets.
    #[test]
    fn an_owner_that_stays_counts_in_both_sets() {
        let joint = |level| {
            let mut tally = quorum(3, level, 3);
            tally.add_set(n(3), level, &[NodeId(1), NodeId(2), NodeId(6)], zone_of, "a");
            tally
        };
        let after = |level, acks: &[u128]| {
            let mut tally = joint(level);
            acks.iter().for_each(|&node| tally.ack(NodeId(node)));
            (tally.decision(), tally.acked())
        };
        assert_eq!(after(ConsistencyLevel::Quorum, &[1, 2]), (Decision::Satisfied, 2));
        assert_eq!(after(ConsistencyLevel::Quorum, &[1, 3]), (Decision::Undecided, 2), "the new owners lack a vote");
        assert_eq!(after(ConsistencyLevel::Quorum, &[1, 6]), (Decision::Undecided, 1), "the old owners lack a vote");
        assert_eq!(after(ConsistencyLevel::Quorum, &[1, 3, 6]), (Decision::Satisfied, 2));
        assert_eq!(after(ConsistencyLevel::All, &[1, 2, 3]), (Decision::Undecided, 3));
        assert_eq!(after(ConsistencyLevel::EachQuorum, &[1, 2]), (Decision::Undecided, 2), "zone c has a new owner");
        let mut tally = joint(ConsistencyLevel::Quorum);
        [1, 3].into_iter().for_each(|node| tally.ask(NodeId(node)));
        assert!(tally.wants(NodeId(2)) && tally.wants(NodeId(6)));
        [2, 3].into_iter().for_each(|node| tally.fail(NodeId(node)));
        assert_eq!(tally.decision(), Decision::Impossible);
    }

    #[test]
    fn no_more_owners_are_wanted_than_needed() {
        let mut tally = quorum(3, ConsistencyLevel::Count(2), 3);
        tally.ask(NodeId(1));
        assert!(tally.wants(NodeId(2)));
        tally.ask(NodeId(2));
        assert!(!tally.wants(NodeId(3)) && tally.could_use(NodeId(3)));
        tally.fail(NodeId(2));
        assert!(tally.wants(NodeId(3)) && !tally.wants(NodeId(2)));
    }
    /// The partition moves on from nodes 1, 2, 3 to 1, 2, 6. A vote counts as long as its owner does.
    #[test]
    fn votes_outlive_the_set_that_they_were_cast_in() {
        let of = |owners: &[u128]| {
            let owners: Vec<NodeId> = owners.iter().copied().map(NodeId).collect();
            Quorum::new(n(3), ConsistencyLevel::All, &owners, zone_of, "a")
        };
        let mut before = of(&[1, 2, 3]);
        before.ask(NodeId(1));
        [2, 3].into_iter().for_each(|node| before.ack(NodeId(node)));
        let mut after = of(&[1, 2, 6]);
        after.take_over(&before);
        assert_eq!((after.acked(), after.is_open(NodeId(1)), after.is_open(NodeId(6))), (1, false, true));
        after.reopen(NodeId(2));
        assert_eq!((after.acked(), after.is_open(NodeId(2))), (0, true));
    }

    /// Node 6 keeps a hint for node 3, and becomes an owner itself.
    #[test]
    fn a_fallback_that_becomes_an_owner_counts_once() {
        let mut before = quorum(3, ConsistencyLevel::Count(2), 3);
        before.fail(NodeId(3));
        before.add_fallback(NodeId(3), NodeId(6));
        let mut after = Quorum::new(n(3), ConsistencyLevel::Count(2), &nodes(3), zone_of, "a");
        after.add_set(n(3), ConsistencyLevel::Count(2), &[NodeId(1), NodeId(2), NodeId(6)], zone_of, "a");
        after.take_over(&before);
        after.ack(NodeId(6));
        after.ack(NodeId(1));
        assert_eq!((after.acked(), after.decision()), (2, Decision::Undecided), "the new owners lack a vote");
        after.ack(NodeId(2));
        assert_eq!(after.decision(), Decision::Satisfied);
    }
}
