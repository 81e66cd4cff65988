//! Vote counting for R and W.
//!
//! It follows the put core of Riak KV. Results are added one at a time. After each, the tally tells whether there are
//! enough votes, whether there can still be enough, and how many there are. It does not know what the votes are about.

use rondo_ring::topology::Placement;
use rondo_ring::{NodeId, ReplicationFactor, Topology};
use smallvec::SmallVec;

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::sites::site;

/// The state of one replica's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    /// The replica was not asked yet.
    Open,
    /// The replica was asked.
    Asked,
    /// The replica has voted, or a fallback has voted for it.
    Cast,
    /// The replica will not vote.
    Failed,
    /// The replica will not vote, but a fallback may vote for it.
    FallbackAsked,
}

/// A fallback that was asked in place of a replica.
#[derive(Clone, Copy, Debug)]
struct Fallback {
    node: NodeId,
    replica: NodeId,
    counts: bool,
}

/// The state of a tally.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    /// More votes are needed, and they may still come.
    Undecided,
    /// There are enough votes.
    Satisfied,
    /// There cannot be enough votes: too many replicas failed, or there are too few replicas.
    Impossible,
}

/// The votes needed from a set of replicas: from all of them, or from those of one site.
#[derive(Clone, Copy, Debug)]
struct RequiredVotes {
    /// A bit for each replica, in the order of `Quorum::replicas`.
    of: u32,
    votes: u8,
}

#[derive(Clone, Copy, Debug)]
struct CountedReplica {
    node: NodeId,
    vote: Vote,
}

/// The tally of R or W for one request over the replicas of its key. Each replica counts at most once, through its own vote
/// or that of a fallback, and its first result is final.
///
/// While a partition changes hands, a write needs votes from its old and from its new replicas ([`add_set`]). A replica
/// that stays is in both sets, and its one vote counts in both.
///
/// [`add_set`]: Self::add_set
#[derive(Clone, Debug)]
pub struct Quorum {
    n: u8,
    replicas: SmallVec<CountedReplica, 3>,
    needs: SmallVec<RequiredVotes, 3>,
    /// The first set of replicas, as bits. The answer to the client reports its votes.
    reported: u32,
    /// The replicas that are in every set, as bits.
    common: u32,
    /// The votes needed from the first set.
    required: u8,
    /// Fallbacks that were asked. Empty unless a replica is missing in a sloppy quorum.
    fallbacks: Vec<Fallback>,
}

impl Quorum {
    /// Creates a tally. `replicas` are distinct. A cluster smaller than N has fewer than N replicas. Then `all` means these,
    /// and `quorum` their majority; a number that is greater is impossible from the start. `site_of` returns a replica's
    /// site; `own_site` is the site of the client.
    pub fn new<'a>(
        n: ReplicationFactor,
        level: ConsistencyLevel,
        replicas: &[NodeId],
        site_of: impl Fn(NodeId) -> &'a str,
        own_site: &str,
    ) -> Self {
        let (owned, needs) = (SmallVec::new(), SmallVec::new());
        let mut quorum = Self {
            n: n.get(),
            replicas: owned,
            needs,
            reported: 0,
            common: u32::MAX,
            required: 0,
            fallbacks: Vec::new(),
        };
        quorum.add_set(n, level, replicas, site_of, own_site);
        quorum.reported = quorum.set_of(|_| true);
        quorum.required = quorum.needs.iter().map(|need| need.votes).sum();
        quorum
    }

    /// Creates the tally that a request from a client in this site has in a partition. The status asks it what would succeed.
    pub fn of(
        topology: &Topology,
        placement: &Placement<'_>,
        (usage, level): (LevelUse, ConsistencyLevel),
        own_site: &str,
    ) -> Self {
        let ((read_n, other_n), site_of) = (placement.n.in_phase(placement.phase), |node| site(topology, node));
        let mut quorum = Self::new(read_n, level, placement.read_set(), site_of, own_site);
        if let (LevelUse::Write, Some(others)) = (usage, placement.other_set()) {
            quorum.add_set(other_n, level, others, site_of, own_site);
        }
        quorum
    }

    /// Returns true if the votes of these replicas would be enough.
    pub fn is_met_by(&self, votes: impl Fn(NodeId) -> bool) -> bool {
        let voters = self.set_of(votes);
        self.needs.iter().all(|need| (need.of & voters).count_ones() >= need.votes.into())
    }

    /// Returns true if the node is a replica whose vote helps. That of another site does not help a local quorum.
    pub fn counts(&self, node: NodeId) -> bool {
        let replica = self.set_of(|replica| replica == node);
        self.needs.iter().any(|need| need.of & replica != 0)
    }

    /// Adds a set of replicas whose votes are needed as well. Both sets together have at most 18 replicas. In a resize
    /// they have different N, and a number that is meant for the larger one counts as all of the smaller one.
    pub fn add_set<'a>(
        &mut self,
        n: ReplicationFactor,
        level: ConsistencyLevel,
        replicas: &[NodeId],
        site_of: impl Fn(NodeId) -> &'a str,
        own_site: &str,
    ) {
        for &node in replicas {
            if !self.replicas.iter().any(|replica| replica.node == node) {
                self.replicas.push(CountedReplica { node, vote: Vote::Open });
            }
        }
        let all = self.set_of(|node| replicas.contains(&node));
        self.common &= all;
        let in_site = |site: &str| self.set_of(|node| replicas.contains(&node) && site_of(node) == site);
        let majority_of = |of: u32| RequiredVotes { of, votes: of.count_ones() as u8 / 2 + 1 };
        let counted = |votes| RequiredVotes { of: all, votes };
        let (most, n) = (n.get(), (replicas.len() as u8).clamp(1, n.get()));
        match level {
            ConsistencyLevel::Count(count) => self.needs.push(counted(count.min(most))),
            ConsistencyLevel::One => self.needs.push(counted(1)),
            ConsistencyLevel::All => self.needs.push(counted(n)),
            ConsistencyLevel::LocalQuorum if in_site(own_site) != 0 => {
                self.needs.push(majority_of(in_site(own_site)));
            }
            ConsistencyLevel::Quorum | ConsistencyLevel::LocalQuorum => self.needs.push(counted(n / 2 + 1)),
            ConsistencyLevel::EachQuorum => {
                let sites: SmallVec<u32, 7> = replicas.iter().map(|&node| in_site(site_of(node))).collect();
                let first_of_site = |(index, site): &(usize, &u32)| !sites[..*index].contains(site);
                self.needs.extend(sites.iter().enumerate().filter(first_of_site).map(|(_, &site)| majority_of(site)));
            }
        }
    }

    /// Makes the vote of this replica insufficient by itself, unless there is no other replica.
    pub(crate) fn require_other_than(&mut self, replica: NodeId) {
        let others = self.set_of(|node| node != replica);
        if others == 0 || !self.is_met_by(|node| node == replica) {
            return;
        }

        self.needs.push(RequiredVotes { of: others, votes: 1 });
        self.required = 2;
    }

    /// Returns the replicas for which the predicate is true, as bits.
    fn set_of(&self, is_member: impl Fn(NodeId) -> bool) -> u32 {
        let bits = self.replicas.iter().enumerate().filter(|(_, replica)| is_member(replica.node));
        bits.fold(0, |bits, (index, _)| bits | 1 << index)
    }

    /// Returns N of the bucket.
    pub fn n(&self) -> u8 {
        self.n
    }

    /// Returns the number of votes needed from the first set of replicas.
    pub fn required(&self) -> u8 {
        self.required
    }

    /// Returns the number of votes cast in the first set of replicas, including those that are not needed.
    pub fn acked(&self) -> u8 {
        self.count(self.reported, &[Vote::Cast])
    }

    /// Records that the replica was asked.
    pub fn ask(&mut self, node: NodeId) {
        self.change(node, &[Vote::Open], Vote::Asked);
    }

    /// Counts the vote or acknowledgement of a replica, or of a fallback for it. Other nodes and repeated results change
    /// nothing.
    pub fn ack(&mut self, node: NodeId) {
        if self.change(node, &[Vote::Open, Vote::Asked], Vote::Cast) || self.fallbacks.is_empty() {
            return;
        }
        if let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node) {
            let replica = self.fallbacks[index].replica;
            // A repeated result casts no vote, and `counts` keeps its value.
            let cast = self.change(replica, &[Vote::Open, Vote::Asked, Vote::FallbackAsked], Vote::Cast);
            self.fallbacks[index].counts |= cast;
        }
    }

    /// Records that a replica, or a fallback for it, failed, refused or is not trusted.
    pub fn fail(&mut self, node: NodeId) {
        let has_fallback = self.fallbacks.iter().any(|fallback| fallback.replica == node);
        let left = if has_fallback { Vote::FallbackAsked } else { Vote::Failed };
        self.change(node, &[Vote::Open, Vote::Asked], left);
        if let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node && !fallback.counts) {
            let replica = self.fallbacks.swap_remove(index).replica;
            if !self.fallbacks.iter().any(|fallback| fallback.replica == replica) {
                self.change(replica, &[Vote::FallbackAsked], Vote::Failed);
            }
        }
    }

    /// Records that the fallback `node` is asked in place of `replica`. The replica may still vote itself.
    pub fn add_fallback(&mut self, replica: NodeId, node: NodeId) {
        self.change(replica, &[Vote::Failed], Vote::FallbackAsked);
        self.fallbacks.push(Fallback { node, replica, counts: false });
    }

    /// Takes over the votes of the replicas that are in both tallies, and the fallbacks for them. A node counts once: one
    /// that was asked as a fallback does not vote as a replica as well.
    pub fn take_over(&mut self, before: &Self) {
        for replica in &mut self.replicas {
            let known = before.replicas.iter().find(|known| known.node == replica.node);
            replica.vote = known.map_or(Vote::Open, |known| known.vote);
        }
        let stays = |fallback: &&Fallback| self.replicas.iter().any(|replica| replica.node == fallback.replica);
        self.fallbacks = before.fallbacks.iter().filter(stays).copied().collect();
        for index in 0..self.fallbacks.len() {
            self.change(self.fallbacks[index].node, &[Vote::Open], Vote::Failed);
        }
    }

    /// Records that the replica must be asked again. A vote that it has cast does not count any more.
    pub fn reopen(&mut self, replica: NodeId) {
        self.change(replica, &[Vote::Asked, Vote::Cast], Vote::Open);
    }

    /// Records that a replica that has failed may be asked again.
    pub(crate) fn forgive(&mut self, replica: NodeId) {
        self.change(replica, &[Vote::Failed], Vote::Open);
    }

    /// Returns true if the node is a replica before and after the move.
    pub fn is_in_all_sets(&self, node: NodeId) -> bool {
        self.set_of(|replica| replica == node) & self.common != 0
    }

    /// Returns true if the replica was not asked yet, or must be asked again.
    pub fn is_open(&self, replica: NodeId) -> bool {
        self.replicas.iter().any(|known| known.node == replica && known.vote == Vote::Open)
    }

    /// Returns true if the replica was asked and has not replied.
    pub fn is_asked(&self, replica: NodeId) -> bool {
        self.replicas.iter().any(|known| known.node == replica && known.vote == Vote::Asked)
    }

    /// Clears all votes cast, for a second round.
    pub fn reset_votes(&mut self) {
        let cast = self.replicas.iter_mut().filter(|replica| replica.vote == Vote::Cast);
        cast.for_each(|replica| replica.vote = Vote::Open);
    }

    /// Returns true if the replica will not vote and no fallback votes for it.
    pub fn has_failed(&self, replica: NodeId) -> bool {
        self.replicas.iter().any(|known| known.node == replica && known.vote == Vote::Failed)
    }

    /// Returns true if a reply of the replica, or of a fallback for it, is outstanding and would count.
    pub(crate) fn is_pending(&self, replica: NodeId) -> bool {
        self.count(self.set_of(|node| node == replica), &[Vote::Asked, Vote::FallbackAsked]) > 0
    }

    /// Returns true if a fallback cast one of the votes.
    pub fn counts_fallbacks(&self) -> bool {
        self.fallbacks.iter().any(|fallback| fallback.counts)
    }

    /// Returns true if the replica has cast its vote, and not a fallback for it.
    pub(crate) fn has_voted_itself(&self, replica: NodeId) -> bool {
        let is_by_fallback = self.fallbacks.iter().any(|fallback| fallback.counts && fallback.replica == replica);
        !is_by_fallback && self.replicas.iter().any(|known| known.node == replica && known.vote == Vote::Cast)
    }

    /// Returns the number of votes that replicas cast themselves.
    pub fn acked_by_replicas(&self) -> u8 {
        self.count(self.reported & self.set_of(|node| self.has_voted_itself(node)), &[Vote::Cast])
    }

    /// Changes the replica's vote to `to` if it is one of `from`. Returns true if it was.
    fn change(&mut self, node: NodeId, from: &[Vote], to: Vote) -> bool {
        let found = self.replicas.iter_mut().find(|replica| replica.node == node && from.contains(&replica.vote));
        found.map(|replica| replica.vote = to).is_some()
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

    /// Returns true if more replicas must be asked than have voted or were asked, and `node` is one that can be asked.
    pub fn wants(&self, node: NodeId) -> bool {
        self.lacks(node, &[Vote::Cast, Vote::Asked, Vote::FallbackAsked])
    }

    /// Returns true if `node` was not asked yet and its vote could help if the replicas that were asked stay silent.
    pub fn could_use(&self, node: NodeId) -> bool {
        self.lacks(node, &[Vote::Cast])
    }

    fn lacks(&self, node: NodeId, counted: &[Vote]) -> bool {
        let Some(index) = self.replicas.iter().position(|replica| replica.node == node && replica.vote == Vote::Open)
        else {
            return false;
        };
        self.needs.iter().any(|need| need.of & 1 << index != 0 && self.count(need.of, counted) < need.votes)
    }

    /// Returns how many replicas of a set have one of these votes.
    fn count(&self, of: u32, votes: &[Vote]) -> u8 {
        let counted =
            |(index, replica): &(usize, &CountedReplica)| of & 1 << index != 0 && votes.contains(&replica.vote);
        self.replicas.iter().enumerate().filter(counted).count() as u8
    }
}

#[cfg(test)]
mod tests;
