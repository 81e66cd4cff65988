//! The catalogue's housekeeping: the requests and proposals that no client asks for. It runs on every tick.
//!
//! The catalogue is a chain of *editions*, and `known()` is the latest that this node has. An edition's *epoch* is its
//! number. Its *position* is that epoch together with the last recovery (see below) that has led to it.
//!
//! There are two sets of voters, which are usually equal:
//!
//! - The *catalogue's voters* are named in the known edition, and decide the next one by Paxos.
//! - The *topology's voters* change with the membership. Every new edition copies them, so the first set follows this
//!   one.
//!
//! Most ticks do nothing. A node proposes an edition without any client's edit in four cases:
//!
//! - It is the *driver*, the topology's live voter with the smallest id, and the two sets of voters differ (G23).
//! - It is *stalled*: it has voted for an edition, or may not vote until the next one, and no decision has come for 3
//!   s.
//! - The chain has *forked*: a member knows another edition at the same position (G25).
//! - Once, after the upgrade to a release with a catalogue: it is the driver, and has downloaded the members'
//!   *registries*, which hold the earlier bucket properties. The edition imports them (G24).
//!
//! **Recovery** is rare, and takes up the second half of this file. If the catalogue's voters can never form a majority
//! again, a recovery continues the chain with the agreement of all members. That happens when an operator has given up
//! most voters, or like this:
//!
//! 1. The voters are A, B and C. B and C are restored from old disks.
//! 2. They *lack votes*: they may have forgotten what they voted for, so they abstain until the next decision (G14).
//!    But A alone cannot make that decision.
//! 3. After 6 s, both report this to the first in the list of the topology's voters, which proposes a recovery. Unlike
//!    the driver, the first voter is the same node whichever nodes are down.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId};

use super::edition::DraftEdition;
use super::{Catalogue, CatalogueRequest, ClusterSituation};
use crate::consensus::decisions::{Decided, Position, driver, is_majority};

/// Interval at which a node repeats the requests in this module.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// How long a voter that has accepted an edition waits for the decision, before it makes a proposal itself. Otherwise
/// the accepted edition could be chosen much later, long after its client has given up. A node that abstains also
/// proposes after this time, because a decision lets it vote again (G14).
const STALLED_MAX: Duration = Duration::from_secs(3);
/// A voter whose disk lacks votes reports that after this time. Until then, the others may still decide without it.
const LOST_VOTES_AFTER: Duration = Duration::from_secs(6);

/// What the upkeep remembers between two ticks.
#[derive(Default)]
pub(super) struct Upkeep {
    /// When the periodic requests are next sent. This is not a Paxos round.
    next_round: Duration,
    awaited: Option<AwaitedDecision>,
    lost_votes: Option<LostVotes>,
    /// The catalogue's voters that are no longer members.
    gone: BTreeSet<NodeId>,
    /// A position at which a member knows another edition than this node. Both sides agree again once a further edition
    /// is decided.
    pub(super) forked_at: Option<Position>,
}

/// A decision that this node waits for: it has voted for an edition, or it abstains, which means that it may not vote.
#[derive(Clone, Copy)]
struct AwaitedDecision {
    /// The epoch of the edition whose successor is to be decided.
    after: Epoch,
    /// When the wait began.
    since: Duration,
}

/// The voters that have reported that their disks lack votes.
struct LostVotes {
    /// The edition on whose successor they cannot vote.
    after: Position,
    voters: BTreeSet<NodeId>,
}

impl Catalogue {
    /// Sends the periodic requests, and proposes an edition or a recovery if one is needed.
    pub(super) fn run_upkeep(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        self.note_gone_voters(situation);

        let is_driver =
            driver(situation.topology.voters(), |voter| !situation.down.contains(&voter)) == Some(self.this);
        // Only after the upgrade to a catalogue: an edition is not *complete* until the members' registries have been
        // imported. `takeover` downloads them.
        let imports_registries = is_driver && !self.known().is_complete();
        let registry_requests = if imports_registries {
            self.takeover.requests(situation.members())
        } else {
            self.takeover.clear();
            Vec::new()
        };
        // `takeover` has no requests left once every member's registry is here.
        let has_all_registries = imports_registries && registry_requests.is_empty();

        if now >= self.upkeep.next_round {
            self.upkeep.next_round = now + ROUND_INTERVAL;
            self.requests.extend(registry_requests);
            self.report_lost_votes(situation, now);

            // A node that is starting asks each member for its edition, until that member responds and so becomes one
            // of the `informants`.
            if !situation.is_serving {
                self.decisions.ask(situation.members().difference(&self.informants).copied());
            }
        }

        self.update_awaited_decision(situation, now);

        // A node makes one proposal at a time, whether for the upkeep or for clients' `edits`.
        if !situation.is_serving || self.decisions.is_proposing() || self.edits.are_proposed() {
            return;
        }
        if self.needs_recovery(situation) {
            self.recover(situation, now);
            return;
        }

        // The four cases from the top of the file. `needs_decision` covers a stall and a fork. `lags_behind` is true if
        // the topology is newer than the one from which the known edition took its voters, and has other voters.
        let is_due = has_all_registries
            || self.needs_decision(now)
            || (is_driver && self.known().lags_behind(situation.topology));
        if is_due && self.has_live_majority(situation) {
            let id = self.random.bits();
            // The draft has the known edition's entries (`table`), and the topology's voters.
            let mut draft = DraftEdition::new(self.table(), situation.topology, id);
            if has_all_registries {
                self.takeover.fill(&mut draft);
            }
            self.decisions.propose(draft.edition);
        }
    }

    /// Whether this node is stalled or the chain has forked. Any decision resolves both.
    fn needs_decision(&self, now: Duration) -> bool {
        let is_stalled = self.has_awaited_decision_for(STALLED_MAX, now);
        let is_forked = self.upkeep.forked_at == Some(self.known().position());
        is_stalled || is_forked
    }

    /// Starts or stops the timer that measures how long this node has been waiting for a decision.
    fn update_awaited_decision(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        // `accepted` is an edition for which this node has voted, and which is not known to be decided. `votes()` is
        // false while this node abstains: after a start until it is confirmed that its disk is not an old copy, and
        // while it may have forgotten votes.
        let is_waiting = self.state().accepted.is_some() || !self.decisions.votes();
        if !situation.is_serving || !is_waiting {
            self.upkeep.awaited = None;
            return;
        }

        let after = self.known().epoch();
        if self.upkeep.awaited.is_none_or(|awaited| awaited.after != after) {
            self.upkeep.awaited = Some(AwaitedDecision { after, since: now });
        }
    }

    /// Whether this node has been waiting this long for the successor of the known edition.
    fn has_awaited_decision_for(&self, time: Duration, now: Duration) -> bool {
        self.upkeep.awaited.is_some_and(|awaited| awaited.after == self.known().epoch() && now >= awaited.since + time)
    }

    /// Whether a majority of the catalogue's voters is not down.
    pub(super) fn has_live_majority(&self, situation: &ClusterSituation<'_>) -> bool {
        let voters = self.known().voters();
        let live = voters.iter().copied().filter(|voter| !situation.down.contains(voter)).collect();
        is_majority(&live, voters)
    }

    /// Whether the chain can continue only through a recovery.
    pub(super) fn needs_recovery(&self, situation: &ClusterSituation<'_>) -> bool {
        self.are_voters_given_up(situation) || self.has_lost_most_votes()
    }

    /// Whether an operator has given up the catalogue's voters since the known edition, in one of two ways:
    ///
    /// - By a recovery of the *topology*, which has its own chain of decisions. The catalogue then needs a recovery
    ///   too.
    /// - By removing so many of these voters that the remaining ones are no majority.
    fn are_voters_given_up(&self, situation: &ClusterSituation<'_>) -> bool {
        // Both of these are epochs of the topology, not of an edition. `followed` is the one from which the known
        // edition took its voters. `recovery()` is the number of the topology's recoveries up to an epoch.
        let followed = self.known().topology;
        let current = situation.topology.epoch();
        if current <= followed {
            return false;
        }

        let was_recovered = current.recovery() > followed.recovery();
        was_recovered || !is_majority(&situation.members(), self.known().voters())
    }

    /// Whether so many voters lack votes, or are gone, that the rest are not a majority.
    ///
    /// A voter that may have forgotten its votes abstains until the next decision, which the rest cannot make. So no
    /// ordinary proposal can compete with a recovery. Only the node that receives their reports has `lost_votes`.
    fn has_lost_most_votes(&self) -> bool {
        let Some(lost) = &self.upkeep.lost_votes else { return false };
        if lost.after != self.known().position() {
            return false;
        }

        let voters = self.known().voters();
        let can_vote = |voter: &NodeId| !lost.voters.contains(voter) && !self.upkeep.gone.contains(voter);
        let able = voters.iter().copied().filter(can_vote).collect();
        !is_majority(&able, voters)
    }

    /// Takes a voter's report that its disk may lack votes on the successor of the edition at `after`.
    pub(super) fn note_lost_votes(&mut self, voter: NodeId, after: Position) {
        // Ignore a report on another edition or from a node that is no voter. Ignore it too if a recovery is already
        // needed: the proposal under way may be that recovery, which must not be withdrawn below.
        if after != self.known().position() || !self.known().voters().contains(&voter) || self.has_lost_most_votes() {
            return;
        }

        match &mut self.upkeep.lost_votes {
            Some(lost) if lost.after == after => {
                lost.voters.insert(voter);
            }
            _ => self.upkeep.lost_votes = Some(LostVotes { after, voters: BTreeSet::from([voter]) }),
        }

        // A proposal under way can no longer find a majority, and would only delay the recovery.
        if self.has_lost_most_votes() {
            self.decisions.withdraw();
        }
    }

    /// Works out which of the catalogue's voters are no longer members.
    fn note_gone_voters(&mut self, situation: &ClusterSituation<'_>) {
        // If this node's topology is older than the edition's, a voter that is missing from it may be a new member.
        if self.known().is_ahead_of(situation.topology) {
            self.upkeep.gone.clear();
            return;
        }

        let is_gone = |voter: &NodeId| situation.topology.member(*voter).is_none_or(|member| member.role == Role::Lost);
        self.upkeep.gone = self.known().voters().iter().copied().filter(is_gone).collect();
    }

    /// If this node has lacked votes for long enough, reports that to the node that would [recover](Self::recover).
    fn report_lost_votes(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        if !self.state().lacks_votes || !self.has_awaited_decision_for(LOST_VOTES_AFTER, now) {
            return;
        }

        if let Some(&first_voter) = situation.topology.voters().first() {
            self.requests.push((first_voter, CatalogueRequest::LacksVotes(self.known().position())));
        }
    }

    /// Proposes a recovery, which continues from the latest edition that any member knows (G16).
    fn recover(&mut self, situation: &ClusterSituation<'_>, now: Duration) {
        // Only the first voter proposes recoveries, so that no two compete. That costs no availability, because a
        // recovery needs all members to be up anyway.
        let members = situation.members();
        let is_first_voter = situation.topology.voters().first() == Some(&self.this);
        if !is_first_voter || !members.is_disjoint(&situation.down) {
            return;
        }

        let id = self.random.bits();
        let mut edition = DraftEdition::new(self.table(), situation.topology, id).edition;

        // An edition's epoch is a pair: the number of the catalogue's recoveries, and a version. Count one more
        // recovery than the last that this node has agreed to. (0, 8) thus becomes (1, 8), which ranks above all
        // editions of the old chain.
        let Ok(count) = u16::try_from(self.state().recovery.count.saturating_add(1)) else { return };
        let Some(epoch) = Epoch::new(count, edition.epoch.version()) else { return };
        edition.epoch = epoch;
        edition.recovery_id = id;

        self.decisions.recover(edition, members, now);
    }
}
