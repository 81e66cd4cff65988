//! Counts the votes of a read or a write against R or W.
//!
//! A *vote* is a replica's reply to a read, or its acknowledgement of a write. A request adds results to its [`Quorum`]
//! one at a time. After each, the tally tells whether there are enough votes, whether there can still be enough, and
//! how many there are. It does not know what the votes are about. The design follows the put core of Riak KV.
//!
//! A quorum is a list of requirements, each of the form "so many votes from this set of replicas". Most requests have
//! one, and `each-quorum` has one for each site. A write to a moving partition needs votes from both the old and the
//! new replicas. With W=2, while D replaces C:
//!
//! ```text
//! first set    2 of A, B, C     the replicas that serve reads
//! second set   2 of A, B, D
//! ```
//!
//! The votes of A and B meet both requirements. Those of A and C meet only the first.
//!
//! In a sloppy quorum, a fallback can cast the vote of a replica.

use rondo_ring::topology::Placement;
use rondo_ring::{NodeId, ReplicationFactor, Topology};
use smallvec::SmallVec;

use crate::consistency_level::{ConsistencyLevel, LevelUse};
use crate::sites::site;

/// A set of replicas, with a bit for each in the order of `Quorum::replicas`.
type ReplicaMask = u32;

/// The state of one replica's vote.
///
/// It normally goes from `Open` to `Asked`, and ends as `Cast` or `Failed`. Three methods take it back to `Open`:
/// `reopen` from `Asked` or `Cast`, `forgive` from `Failed`, and `reset_votes` from `Cast`, for all replicas at once.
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
    /// Whether this fallback has cast the replica's vote.
    has_voted: bool,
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
    set: ReplicaMask,
    votes: u8,
}

impl RequiredVotes {
    fn majority_of(set: ReplicaMask) -> Self {
        Self { set, votes: set.count_ones() as u8 / 2 + 1 }
    }
}

#[derive(Clone, Copy, Debug)]
struct CountedReplica {
    node: NodeId,
    vote: Vote,
}

/// The tally of R or W for one request over the replicas of its key. Each replica counts at most once, through its own
/// vote or that of a fallback, and a second result from it is ignored.
///
/// While a partition moves, a write needs votes from its old and from its new replicas ([`add_set`]). A replica
/// that stays is in both sets, and its one vote counts in both.
///
/// [`add_set`]: Self::add_set
#[derive(Clone, Debug)]
pub struct Quorum {
    n: u8,
    replicas: SmallVec<CountedReplica, 3>,
    /// The quorum is met when all of these are.
    requirements: SmallVec<RequiredVotes, 3>,
    /// The replicas that were passed to `new`, which serve reads. The client is told of the votes from this set only.
    first_set: ReplicaMask,
    /// The replicas that are in every set.
    in_all_sets: ReplicaMask,
    /// The number of votes needed from the first set. It is only for callers: the tally itself uses `requirements`.
    required: u8,
    /// Fallbacks that were asked. Empty unless a replica is missing in a sloppy quorum.
    fallbacks: Vec<Fallback>,
}

impl Quorum {
    /// Creates a tally over distinct `replicas`. `site_of` returns a replica's site, and `own_site` is the client's.
    ///
    /// A cluster smaller than N has fewer than N replicas. Then `all` means all that exist, and `quorum` their
    /// majority. An explicit number that is greater is impossible from the start.
    pub fn new<'a>(
        n: ReplicationFactor,
        level: ConsistencyLevel,
        replicas: &[NodeId],
        site_of: impl Fn(NodeId) -> &'a str,
        own_site: &str,
    ) -> Self {
        let mut quorum = Self {
            n: n.get(),
            replicas: SmallVec::new(),
            requirements: SmallVec::new(),
            first_set: 0,
            in_all_sets: ReplicaMask::MAX,
            required: 0,
            fallbacks: Vec::new(),
        };

        quorum.add_set(n, level, replicas, site_of, own_site);
        quorum.first_set = quorum.set_of(|_| true);
        quorum.required = quorum.requirements.iter().map(|requirement| requirement.votes).sum();
        quorum
    }

    /// Creates the tally that a request from a client in this site would have in a partition. The cluster status uses
    /// it to find out which requests would succeed.
    pub fn of(
        topology: &Topology,
        placement: &Placement<'_>,
        (usage, level): (LevelUse, ConsistencyLevel),
        own_site: &str,
    ) -> Self {
        // While a partition moves, reads use the old replicas until the data is copied, and then the new ones. Writes
        // need the respective `other_set` too. The two sets have different N while the bucket's N changes.
        let (read_n, other_n) = placement.n.in_phase(placement.phase);
        let site_of = |node| site(topology, node);

        let mut quorum = Self::new(read_n, level, placement.read_set(), site_of, own_site);
        if matches!(usage, LevelUse::Write)
            && let Some(other_set) = placement.other_set()
        {
            quorum.add_set(other_n, level, other_set, site_of, own_site);
        }
        quorum
    }

    /// Returns true if the votes of the replicas for which `votes` is true would be enough.
    pub fn is_met_by(&self, votes: impl Fn(NodeId) -> bool) -> bool {
        let voters = self.set_of(votes);
        self.requirements.iter().all(|requirement| (requirement.set & voters).count_ones() >= requirement.votes.into())
    }

    /// Returns true if the node is a replica whose vote helps. A vote from another site does not help a local quorum.
    pub fn counts(&self, node: NodeId) -> bool {
        let replica = self.set_of(|replica| replica == node);
        self.requirements.iter().any(|requirement| requirement.set & replica != 0)
    }

    /// Adds a set of replicas whose votes are needed as well. Both sets together have at most 18 replicas.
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
        let set = self.set_of(|node| replicas.contains(&node));
        self.in_all_sets &= set;

        let in_site = |site: &str| self.set_of(|node| replicas.contains(&node) && site_of(node) == site);
        // Normally N, but fewer in a cluster with fewer than N nodes.
        let existing = (replicas.len() as u8).clamp(1, n.get());

        let requirement = match level {
            // While the bucket's N changes, the two sets have different N. A number that is meant for the larger set
            // counts as all of the smaller one.
            ConsistencyLevel::Count(count) => RequiredVotes { set, votes: count.min(n.get()) },
            ConsistencyLevel::One => RequiredVotes { set, votes: 1 },
            ConsistencyLevel::All => RequiredVotes { set, votes: existing },
            ConsistencyLevel::LocalQuorum if in_site(own_site) != 0 => RequiredVotes::majority_of(in_site(own_site)),
            // A client whose site has no replica gets an ordinary majority.
            ConsistencyLevel::Quorum | ConsistencyLevel::LocalQuorum => RequiredVotes { set, votes: existing / 2 + 1 },
            ConsistencyLevel::EachQuorum => {
                let sites: SmallVec<ReplicaMask, 7> = replicas.iter().map(|&node| in_site(site_of(node))).collect();
                return self.require_majority_of_each(&sites);
            }
        };
        self.requirements.push(requirement);
    }

    /// Adds one requirement for each distinct site in the list.
    fn require_majority_of_each(&mut self, sites: &[ReplicaMask]) {
        for (index, site) in sites.iter().enumerate() {
            let is_repeated = sites[..index].contains(site);
            if !is_repeated {
                self.requirements.push(RequiredVotes::majority_of(*site));
            }
        }
    }

    /// If this replica's vote alone would meet the quorum, also requires the vote of another replica, if there is one.
    /// A drained node uses this, so that it never holds the only copy of an acknowledged write.
    pub(crate) fn require_other_than(&mut self, replica: NodeId) {
        let others = self.set_of(|node| node != replica);
        if others == 0 || !self.is_met_by(|node| node == replica) {
            return;
        }

        self.requirements.push(RequiredVotes { set: others, votes: 1 });
        // That is this replica's vote plus the other one.
        self.required = 2;
    }

    /// Returns the replicas for which the predicate is true.
    fn set_of(&self, is_member: impl Fn(NodeId) -> bool) -> ReplicaMask {
        let mut set = 0;
        for (index, replica) in self.replicas.iter().enumerate() {
            if is_member(replica.node) {
                set |= 1 << index;
            }
        }
        set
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
        self.count(self.first_set, &[Vote::Cast])
    }

    /// Records that the replica was asked. The caller sends the request.
    pub fn ask(&mut self, node: NodeId) {
        self.change(node, &[Vote::Open], Vote::Asked);
    }

    /// Counts the vote of a replica, or of a fallback for it. Other nodes and repeated results change nothing.
    pub fn ack(&mut self, node: NodeId) {
        let is_replica_vote = self.change(node, &[Vote::Open, Vote::Asked], Vote::Cast);
        if is_replica_vote {
            return;
        }

        // If the node is a fallback, it votes for its replica, unless that vote is cast already or lost.
        let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node) else { return };
        let replica = self.fallbacks[index].replica;
        let is_first_vote = self.change(replica, &[Vote::Open, Vote::Asked, Vote::FallbackAsked], Vote::Cast);
        if is_first_vote {
            self.fallbacks[index].has_voted = true;
        }
    }

    /// Records that a replica, or a fallback for it, has failed, has refused or is not trusted.
    pub fn fail(&mut self, node: NodeId) {
        // If the node is a replica, its fallback may still vote for it.
        let vote = if self.has_fallback(node) { Vote::FallbackAsked } else { Vote::Failed };
        self.change(node, &[Vote::Open, Vote::Asked], vote);

        // If the node was the last fallback of a failed replica, that replica's vote is lost.
        if let Some(index) = self.fallbacks.iter().position(|fallback| fallback.node == node && !fallback.has_voted) {
            let replica = self.fallbacks.swap_remove(index).replica;
            if !self.has_fallback(replica) {
                self.change(replica, &[Vote::FallbackAsked], Vote::Failed);
            }
        }
    }

    fn has_fallback(&self, replica: NodeId) -> bool {
        self.fallbacks.iter().any(|fallback| fallback.replica == replica)
    }

    /// Records that the fallback `node` is asked in place of `replica`. The replica may still vote itself.
    pub fn add_fallback(&mut self, replica: NodeId, node: NodeId) {
        self.change(replica, &[Vote::Failed], Vote::FallbackAsked);
        self.fallbacks.push(Fallback { node, replica, has_voted: false });
    }

    /// Copies from `before` the votes of the replicas that are in both tallies, and the fallbacks for them. A request
    /// calls this when its partition has moved.
    pub fn take_over(&mut self, before: &Self) {
        for replica in &mut self.replicas {
            replica.vote = match before.replicas.iter().find(|known| known.node == replica.node) {
                Some(known) => known.vote,
                None => Vote::Open,
            };
        }

        let is_replica = |node: NodeId| self.replicas.iter().any(|replica| replica.node == node);
        self.fallbacks = before.fallbacks.iter().filter(|fallback| is_replica(fallback.replica)).copied().collect();

        // Rare: a node that was asked as a fallback is now a replica. It must count only once, so its own vote fails.
        for index in 0..self.fallbacks.len() {
            self.change(self.fallbacks[index].node, &[Vote::Open], Vote::Failed);
        }
    }

    /// Records that the replica must be asked again. A vote that it has cast no longer counts.
    pub fn reopen(&mut self, replica: NodeId) {
        self.change(replica, &[Vote::Asked, Vote::Cast], Vote::Open);
    }

    /// Records that a replica that has failed may be asked again.
    pub(crate) fn forgive(&mut self, replica: NodeId) {
        self.change(replica, &[Vote::Failed], Vote::Open);
    }

    /// Returns true if the node is a replica before and after the move.
    pub fn is_in_all_sets(&self, node: NodeId) -> bool {
        self.set_of(|replica| replica == node) & self.in_all_sets != 0
    }

    /// Returns true if the replica was not asked yet, or must be asked again.
    pub fn is_open(&self, replica: NodeId) -> bool {
        self.has_vote(replica, Vote::Open)
    }

    /// Returns true if the replica was asked and has not replied.
    pub fn is_asked(&self, replica: NodeId) -> bool {
        self.has_vote(replica, Vote::Asked)
    }

    /// Returns true if the replica will not vote and no fallback votes for it.
    pub fn has_failed(&self, replica: NodeId) -> bool {
        self.has_vote(replica, Vote::Failed)
    }

    fn has_vote(&self, node: NodeId, vote: Vote) -> bool {
        self.replicas.iter().any(|replica| replica.node == node && replica.vote == vote)
    }

    /// Clears all votes cast, for a write that needs a second round of acknowledgements. Failed replicas stay failed.
    pub fn reset_votes(&mut self) {
        for replica in &mut self.replicas {
            if replica.vote == Vote::Cast {
                replica.vote = Vote::Open;
            }
        }
    }

    /// Returns true if a reply of the replica, or of a fallback for it, is outstanding and would count.
    pub(crate) fn is_pending(&self, replica: NodeId) -> bool {
        self.has_vote(replica, Vote::Asked) || self.has_vote(replica, Vote::FallbackAsked)
    }

    /// Returns true if a fallback cast one of the votes.
    pub fn counts_fallbacks(&self) -> bool {
        self.fallbacks.iter().any(|fallback| fallback.has_voted)
    }

    /// Returns true if the replica has cast its vote, and not a fallback for it.
    pub(crate) fn has_voted_itself(&self, replica: NodeId) -> bool {
        let is_by_fallback = self.fallbacks.iter().any(|fallback| fallback.has_voted && fallback.replica == replica);
        !is_by_fallback && self.has_vote(replica, Vote::Cast)
    }

    /// Returns the number of votes that replicas cast themselves.
    pub fn acked_by_replicas(&self) -> u8 {
        let voters = self.set_of(|node| self.has_voted_itself(node));
        self.count(self.first_set & voters, &[Vote::Cast])
    }

    /// Changes the replica's vote to `to` if it is one of `from`. Returns true if it was.
    fn change(&mut self, node: NodeId, from: &[Vote], to: Vote) -> bool {
        for replica in &mut self.replicas {
            if replica.node == node && from.contains(&replica.vote) {
                replica.vote = to;
                return true;
            }
        }
        false
    }

    /// Returns the state of the tally.
    pub fn decision(&self) -> Decision {
        if self.meets_all(&[Vote::Cast]) {
            return Decision::Satisfied;
        }

        let could_be_met = self.meets_all(&[Vote::Cast, Vote::Asked, Vote::Open, Vote::FallbackAsked]);
        if could_be_met { Decision::Undecided } else { Decision::Impossible }
    }

    /// Whether every requirement is met if the replicas in these states count as votes.
    fn meets_all(&self, counted: &[Vote]) -> bool {
        self.requirements.iter().all(|requirement| self.count(requirement.set, counted) >= requirement.votes)
    }

    /// Returns true if `node` was not asked yet, and more votes are needed even if all replicas that were asked vote.
    ///
    /// With R=2, once A and B are asked, `wants(C)` is false, but `could_use(C)` stays true until both have voted.
    pub fn wants(&self, node: NodeId) -> bool {
        self.would_help(node, &[Vote::Cast, Vote::Asked, Vote::FallbackAsked])
    }

    /// Returns true if `node` was not asked yet, and its vote could help if the replicas that were asked stay silent.
    pub fn could_use(&self, node: NodeId) -> bool {
        self.would_help(node, &[Vote::Cast])
    }

    /// Whether `node` was not asked yet, and belongs to a requirement that the replicas in these states do not meet.
    fn would_help(&self, node: NodeId, counted: &[Vote]) -> bool {
        let unasked = self.replicas.iter().position(|replica| replica.node == node && replica.vote == Vote::Open);
        let Some(index) = unasked else { return false };

        self.requirements
            .iter()
            .filter(|requirement| has_bit(requirement.set, index))
            .any(|requirement| self.count(requirement.set, counted) < requirement.votes)
    }

    /// Returns how many replicas of a set are in one of these states.
    fn count(&self, set: ReplicaMask, votes: &[Vote]) -> u8 {
        let replicas = self.replicas.iter().enumerate();
        replicas.filter(|(index, replica)| has_bit(set, *index) && votes.contains(&replica.vote)).count() as u8
    }
}

fn has_bit(set: ReplicaMask, index: usize) -> bool {
    set & (1 << index) != 0
}

#[cfg(test)]
mod tests;
