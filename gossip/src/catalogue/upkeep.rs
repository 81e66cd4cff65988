//! What a node asks and proposes without a client (G23).

use std::time::Duration;

use rondo_ring::Epoch;

use super::edition::Draft;
use super::{Catalogue, Situation};
use crate::decisions::{Decided, driver, is_majority};

/// Interval at which a node repeats its questions to all members.
const ROUND_INTERVAL: Duration = Duration::from_millis(250);
/// A voter that has accepted an edition waits this long for the decision. Then it brings one about, so that an
/// unconfirmed edit does not take effect much later. A node that does not vote waits as long (G14).
const STALLED_MAX: Duration = Duration::from_secs(3);

/// The timers.
#[derive(Default)]
pub(super) struct Upkeep {
    next_round: Duration,
    /// The edition after which this node waits for a decision, and since when.
    stalled: Option<(Epoch, Duration)>,
}

impl Catalogue {
    pub(super) fn has_live_majority(&self, situation: &Situation<'_>) -> bool {
        let voters = self.known().voters();
        is_majority(&voters.iter().copied().filter(|voter| !situation.down.contains(voter)).collect(), voters)
    }

    /// Whether an operator has given up the voters: by a recovery, or by removing most of them.
    pub(super) fn needs_recovery(&self, situation: &Situation<'_>) -> bool {
        let (then, now) = (self.known().topology, situation.topology.epoch());
        now > then && (now.recovery() > then.recovery() || !is_majority(&situation.members(), self.known().voters()))
    }

    pub(super) fn keep_up(&mut self, situation: &Situation<'_>, now: Duration) {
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
            if !situation.is_serving {
                self.decisions.ask(situation.members().difference(&self.informants).copied());
            }
        }
        let is_stalled = self.is_stalled(situation, now);
        if !situation.is_serving || self.decisions.is_proposing() || self.edits.are_proposed() {
            return;
        }
        let is_due = is_stalled || has_registries || is_driver && self.known().lags_behind(situation.topology);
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
