//! What a node asks and proposes without a client (G23).

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{Epoch, NodeId};

use super::edition::Draft;
use super::{Catalogue, Request, Situation};
use crate::consensus::decisions::{Decided, Position, driver, is_majority};

/// Interval at which a node repeats its questions to all members.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// A voter that has accepted an edition waits this long for the decision. Then it brings one about, so that an
/// unconfirmed edit does not take effect much later. A node that does not vote waits as long (G14).
const STALLED_MAX: Duration = Duration::from_secs(3);
/// A voter whose disk lacks votes says so after this time. Until then, the others may still decide without it.
const LOST_VOTES_AFTER: Duration = Duration::from_secs(6);

/// The timers.
#[derive(Default)]
pub(super) struct Upkeep {
    next_round: Duration,
    /// The edition after which this node waits for a decision, and since when.
    stalled: Option<(Epoch, Duration)>,
    /// The voters that have said so, and after which edition.
    without_votes: Option<(Position, BTreeSet<NodeId>)>,
    /// The voters that are no members any more.
    gone: BTreeSet<NodeId>,
    /// A position at which a member knows another edition. Only a further decision makes them equal (G25).
    pub(super) forked_at: Option<Position>,
}

impl Catalogue {
    pub(super) fn has_live_majority(&self, situation: &Situation<'_>) -> bool {
        let voters = self.known().voters();
        is_majority(&voters.iter().copied().filter(|voter| !situation.down.contains(voter)).collect(), voters)
    }

    /// Whether an operator has given up the voters: by a recovery, or by removing most of them. Or whether old disks have
    /// left too few that can vote.
    pub(super) fn needs_recovery(&self, situation: &Situation<'_>) -> bool {
        let (then, now) = (self.known().topology, situation.topology.epoch());
        now > then && (now.recovery() > then.recovery() || !is_majority(&situation.members(), self.known().voters()))
            || self.has_lost_most_votes()
    }

    /// Such voters vote again only after a decision, which the others cannot make. So none can compete with a recovery.
    fn has_lost_most_votes(&self) -> bool {
        let voters = self.known().voters();
        self.upkeep.without_votes.as_ref().is_some_and(|(after, unable)| {
            let able =
                voters.iter().copied().filter(|voter| !unable.contains(voter) && !self.upkeep.gone.contains(voter));
            *after == self.known().position() && !is_majority(&able.collect(), voters)
        })
    }

    pub(super) fn note_lost_votes(&mut self, voter: NodeId, after: Position) {
        if after != self.known().position() || !self.known().voters().contains(&voter) || self.has_lost_most_votes() {
            return;
        }
        self.upkeep.without_votes.take_if(|(earlier, _)| *earlier != after);
        self.upkeep.without_votes.get_or_insert((after, BTreeSet::new())).1.insert(voter);
        if self.has_lost_most_votes() {
            self.decisions.withdraw();
        }
    }

    fn note_gone_voters(&mut self, situation: &Situation<'_>) {
        let is_known = !self.known().is_ahead_of(situation.topology);
        let is_gone =
            |voter: &NodeId| is_known && situation.topology.member(*voter).is_none_or(|it| it.role == Role::Lost);
        self.upkeep.gone = self.known().voters().iter().copied().filter(is_gone).collect();
    }

    /// Tells the node that would [recover](Self::recover).
    fn tell_lost_votes(&mut self, situation: &Situation<'_>, now: Duration) {
        let is_due = |(after, since)| after == self.known().epoch() && now >= since + LOST_VOTES_AFTER;
        if self.state().lacks_votes && self.upkeep.stalled.is_some_and(is_due) {
            let request = Request::LacksVotes(self.known().position());
            self.requests.extend(situation.topology.voters().first().map(|&first| (first, request)));
        }
    }

    pub(super) fn keep_up(&mut self, situation: &Situation<'_>, now: Duration) {
        self.note_gone_voters(situation);
        let is_driver =
            driver(situation.topology.voters(), |voter| !situation.down.contains(&voter)) == Some(self.this);
        let takes_over = is_driver && !self.known().is_complete();
        if !takes_over {
            self.takeover.clear();
        }
        let missing = if takes_over { self.takeover.requests(situation.members()) } else { Vec::new() };
        let has_registries = takes_over && missing.is_empty();
        if now >= self.upkeep.next_round {
            self.upkeep.next_round = now + ROUND_INTERVAL;
            self.requests.extend(missing);
            self.tell_lost_votes(situation, now);
            if !situation.is_serving {
                self.decisions.ask(situation.members().difference(&self.informants).copied());
            }
        }
        let is_stalled = self.is_stalled(situation, now);
        if !situation.is_serving || self.decisions.is_proposing() || self.edits.are_proposed() {
            return;
        }
        let is_forked = self.upkeep.forked_at == Some(self.known().position());
        let is_due =
            is_stalled || is_forked || has_registries || is_driver && self.known().lags_behind(situation.topology);
        if self.needs_recovery(situation) {
            self.recover(situation, now);
        } else if is_due && self.has_live_majority(situation) {
            let id = self.random.bits();
            let mut draft = Draft::new(self.table(), situation.topology, id);
            if has_registries {
                self.takeover.fill(&mut draft);
            }
            self.decisions.propose(draft.edition);
        }
    }

    fn is_stalled(&mut self, situation: &Situation<'_>, now: Duration) -> bool {
        let epoch = self.known().epoch();
        let waits = situation.is_serving && (self.state().accepted.is_some() || !self.decisions.votes());
        let since = self.upkeep.stalled.filter(|(after, _)| *after == epoch).map_or(now, |(_, since)| since);
        self.upkeep.stalled = waits.then_some((epoch, since));
        waits && now >= since + STALLED_MAX
    }

    /// Continues with the latest edition that a member knows (G16). All must agree, so it costs nothing to leave this to
    /// one node, and no two recoveries compete.
    fn recover(&mut self, situation: &Situation<'_>, now: Duration) {
        let members = situation.members();
        if situation.topology.voters().first() != Some(&self.this) || !members.is_disjoint(&situation.down) {
            return;
        }
        let id = self.random.bits();
        let mut edition = Draft::new(self.table(), situation.topology, id).edition;
        let count = u16::try_from(self.state().recovery.count.saturating_add(1)).ok();
        if let Some(epoch) = count.and_then(|count| Epoch::new(count, edition.epoch.version())) {
            (edition.epoch, edition.recovery_id) = (epoch, id);
            self.decisions.recover(edition, members, now);
        }
    }
}
