//! Raises the cluster version once every member runs a release that supports a higher one.
//!
//! 1. A member whose release is ahead of the cluster version polls all members for the version that they support.
//! 2. When there has been no [`UpgradeObstacle`] for the *settle time* (`settle_s`, ten minutes by default), the voter
//!    that drives topology changes asks each member for a [`Pledge`]: a durable promise not to go back to an earlier
//!    release (G18).
//! 3. With all pledges, that voter proposes the same topology with the higher version.
//!
//! The poll alone would not be safe: a member could report version 10, be downgraded, and then find the cluster at a
//! version that its release cannot run.
//!
//! A pledge ends with the next decided topology. If none comes, the member proposes an unchanged one, so that a failed
//! attempt does not prevent a downgrade for good (G20).
//!
//! An operator can *hold* the cluster at its version, which stops step 2 (G19). An operator can also *order* any member
//! to finish the upgrade. That member then runs steps 2 and 3 itself, despite a hold and without the settle time.
//!
//! The caller does the I/O. [`Upgrade::tick`] returns the requests to send, [`Upgrade::handle`] responds to one, and
//! [`Upgrade::reply`] takes a response. Pledges are stored in [`Decisions::state`], which the caller makes durable
//! before it sends a response. A request to the node itself takes the same path.
//!
//! `Decisions` is this node's Paxos state machine for topologies. Its `known()` is the latest decided topology.

mod options;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId, Topology};

use crate::consensus::decisions::{Decided, Decisions, Position};
use crate::message::Message;
pub use crate::message::upgrade::{Pledge, ReadinessRequest, UpgradeReadiness};
pub use options::UpgradeOptions;
pub use status::{Stage, Status, UpgradeObstacle};

/// Interval between two *rounds*, in each of which this node polls some of the members.
const ASK_INTERVAL: Duration = Duration::from_secs(1);
/// Number of members that one round polls, in rotation. A round asks all members if it collects pledges, or follows an
/// operator's command.
const ASKED_MAX: usize = 8;
/// A member that has pledged waits this long for the decision. Then it proposes an unchanged topology (G20).
const PLEDGE_MAX: Duration = Duration::from_secs(10);
/// An operator's order to finish the upgrade expires after this time.
const ORDER_MAX: Duration = Duration::from_secs(20);
/// An order expires after this shorter time if it cannot be carried out. It does not expire at once, because a member
/// that has just started may still count as down.
const ORDER_MIN: Duration = Duration::from_secs(2);
/// The words with which release 0.1.0 declines a message that it does not know.
pub const NOT_UNDERSTOOD: &str = "malformed membership message";

/// The state machine with which one member takes part in upgrades.
#[derive(Clone, Debug)]
pub struct Upgrade {
    this: NodeId,
    /// The highest cluster version that this node's release supports.
    highest: ClusterVersion,
    options: UpgradeOptions,
    /// The highest version at which an operator's command has held the cluster. It is never cleared: a hold at 9 just
    /// has no effect once the cluster is at 10. The setting `options.hold` is another kind of hold, at every version.
    held: Option<ClusterVersion>,
    /// The last response of each member.
    responses: BTreeMap<NodeId, UpgradeReadiness>,
    /// The time at which the next round of requests is due. `ZERO` makes it due at once.
    next_round: Duration,
    /// The index of the member with which the next round begins.
    next_member: usize,
    /// Whether the next round must tell all members about a new hold.
    announces_hold: bool,
    /// Identifies the latest decided topology. A new one restarts `ready_since` and `pledged_since`.
    position: Position,
    /// The start of the settle time. `None` while an obstacle or a hold keeps the version from rising.
    ready_since: Option<Duration>,
    /// Since when this node has been bound by a pledge.
    pledged_since: Option<Duration>,
    /// When an operator ordered this node to finish the upgrade, as long as the order is in force.
    ordered_at: Option<Duration>,
}

impl Upgrade {
    /// `highest` is the highest cluster version that this node supports. `held` is the persisted [`Upgrade::held`].
    pub fn new(this: NodeId, highest: ClusterVersion, options: UpgradeOptions, held: Option<ClusterVersion>) -> Self {
        Self {
            this,
            highest,
            options,
            held,
            responses: BTreeMap::new(),
            next_round: Duration::ZERO,
            next_member: 0,
            announces_hold: false,
            position: Position::NONE,
            ready_since: None,
            pledged_since: None,
            ordered_at: None,
        }
    }

    /// The highest version at which an operator has held the cluster. The caller persists it. It spreads to all
    /// members, so the hold outlives the member that received the command.
    pub fn held(&self) -> Option<ClusterVersion> {
        self.held
    }

    /// Holds the cluster at its version (G19). Returns false if it is too late, because this node has pledged.
    #[must_use]
    pub fn hold(&mut self, decisions: &Decisions<Topology>) -> bool {
        if decisions.state().pledge.is_some() {
            return false;
        }

        self.held = self.held.max(Some(decisions.known().cluster_version()));
        self.ordered_at = None;

        self.announces_hold = true;
        self.next_round = Duration::ZERO;
        true
    }

    /// Accepts an operator's order to finish the upgrade now, even if it is held.
    pub fn finish(&mut self, now: Duration) {
        if self.ordered_at.is_none() {
            // The order must not rest on old responses, so all members are asked again.
            self.responses.clear();
            self.ordered_at = Some(now);
            self.next_round = now;
        }
    }

    /// Whether an operator's order is still being carried out.
    pub fn is_ordered(&self) -> bool {
        self.ordered_at.is_some()
    }

    /// Responds to a member's request, and gives the pledge that it asks for if this node can.
    pub fn handle(&mut self, request: ReadinessRequest, decisions: &mut Decisions<Topology>) -> UpgradeReadiness {
        self.held = self.held.max(request.held);
        let position = decisions.known().position();

        if let Some(wanted) = request.pledge {
            // A pledge holds only for the decision that follows the topology `after`, so that must be the latest here.
            let is_current = wanted.after == position;
            let is_supported = wanted.version <= self.highest;
            let is_allowed = request.is_ordered || !self.is_held_here(decisions.known());
            if is_current && is_supported && is_allowed {
                decisions.pledge(wanted.version);
            }
        }

        let pledge = decisions.state().pledge.map(|version| Pledge { after: position, version });
        UpgradeReadiness { highest: self.highest, held: self.held, always_holds: self.options.hold, pledge }
    }

    /// Takes a member's response. A request that got no response need not be reported.
    pub fn reply(&mut self, from: NodeId, response: &Message) {
        match response {
            Message::Version(report) => {
                self.held = self.held.max(report.held);
                self.responses.insert(from, *report);
            }
            // By not understanding the request, the member reveals that it runs release 0.1.0.
            Message::Declined(why) if why == NOT_UNDERSTOOD => {
                self.responses.insert(from, UpgradeReadiness::default());
            }
            _ => {
                self.responses.remove(&from);
            }
        }
    }

    /// Proposes what is due. Returns the requests to send now, with their receivers. Must be called often.
    pub fn tick(
        &mut self,
        decisions: &mut Decisions<Topology>,
        down: &BTreeSet<NodeId>,
        now: Duration,
    ) -> Vec<(NodeId, ReadinessRequest)> {
        // The usual case: the cluster is already at this release's version.
        if decisions.known().cluster_version() >= self.highest {
            self.ordered_at = None;
            self.responses.clear();

            // There is nothing to upgrade, but the members must still hear of a new hold.
            if self.announces_hold {
                return self.requests(decisions.known(), None, now);
            }
            return Vec::new();
        }

        self.update_timers(decisions, down, now);

        let wanted = if self.collects_pledges(decisions, down, now) {
            Some(Pledge { after: self.position, version: self.highest })
        } else {
            None
        };
        self.propose_if_due(decisions, wanted, now);
        self.requests(decisions.known(), wanted, now)
    }

    /// How far the upgrade of a cluster with this topology has come.
    pub fn status(&self, topology: &Topology, down: &BTreeSet<NodeId>, now: Duration) -> Status {
        let version = topology.cluster_version();
        let is_held = self.is_held_anywhere(topology);
        let obstacles = self.obstacles(topology, down);

        let stage = if version >= self.highest {
            Stage::Finished
        } else if self.pledged_since.is_some() {
            Stage::Finishing
        } else if !obstacles.is_empty() {
            Stage::Waiting(obstacles)
        } else if is_held {
            Stage::Held
        } else {
            Stage::Settling(self.left_to_settle(now))
        };
        Status { version, is_held, stage }
    }

    /// Whether this node's settings, or an operator's command, hold the cluster at its version.
    fn is_held_here(&self, topology: &Topology) -> bool {
        self.options.hold || self.held >= Some(topology.cluster_version())
    }

    /// Whether this node or any other member holds the cluster at its version. Another member's command has been
    /// merged into `self.held`, so only its setting (`always_holds`) has to be checked.
    fn is_held_anywhere(&self, topology: &Topology) -> bool {
        self.is_held_here(topology) || self.responses.values().any(|response| response.always_holds)
    }

    /// Everything that keeps the version from rising, except for a hold.
    fn obstacles(&self, topology: &Topology, down: &BTreeSet<NodeId>) -> Vec<UpgradeObstacle> {
        let mut obstacles: Vec<_> =
            topology.members().iter().filter_map(|member| self.obstacle_of(member.id, down)).collect();
        if topology.is_changing() {
            obstacles.push(UpgradeObstacle::Moving);
        }
        obstacles
    }

    fn obstacle_of(&self, member: NodeId, down: &BTreeSet<NodeId>) -> Option<UpgradeObstacle> {
        if down.contains(&member) {
            return Some(UpgradeObstacle::Down(member));
        }

        match self.responses.get(&member) {
            None => Some(UpgradeObstacle::Silent(member)),
            Some(response) if response.highest < self.highest => Some(UpgradeObstacle::Earlier(member)),
            Some(_) => None,
        }
    }

    fn left_to_settle(&self, now: Duration) -> Duration {
        let settle_time = Duration::from_secs(self.options.settle_s.into());
        let settled_at = self.ready_since.unwrap_or(now) + settle_time;
        settled_at.saturating_sub(now)
    }

    /// Starts and stops the timers of the operator's order, the settle time and this node's pledge.
    fn update_timers(&mut self, decisions: &Decisions<Topology>, down: &BTreeSet<NodeId>, now: Duration) {
        let topology = decisions.known();
        if self.position != topology.position() {
            self.position = topology.position();
            self.ready_since = None;
            self.pledged_since = None;
        }

        self.responses.retain(|node, _| topology.member(*node).is_some());
        let obstacles = self.obstacles(topology, down);

        // An order gets the long timeout if at most some responses are missing (`Silent`). It gets the short one if a
        // member is down or runs an earlier release, or if partitions are moving.
        let only_awaits_responses = obstacles.iter().all(|obstacle| matches!(obstacle, UpgradeObstacle::Silent(_)));
        let order_timeout = if only_awaits_responses { ORDER_MAX } else { ORDER_MIN };
        if self.ordered_at.is_some_and(|ordered_at| now >= ordered_at + order_timeout) {
            self.ordered_at = None;
        }

        let is_allowed = self.is_ordered() || !self.is_held_anywhere(topology);
        if obstacles.is_empty() && is_allowed {
            self.ready_since.get_or_insert(now);
        } else {
            self.ready_since = None;
        }

        if decisions.state().pledge.is_some() {
            self.pledged_since.get_or_insert(now);
        } else {
            self.pledged_since = None;
        }
    }

    /// Whether this node should collect the pledges now: nothing is in the way, and either an operator has ordered it
    /// to, or the settle time is over and it is the voter that drives topology changes.
    fn collects_pledges(&self, decisions: &Decisions<Topology>, down: &BTreeSet<NodeId>, now: Duration) -> bool {
        if self.ready_since.is_none() {
            return false;
        }
        if self.is_ordered() {
            return true;
        }
        self.left_to_settle(now).is_zero() && decisions.driver(down) == Some(self.this)
    }

    /// Proposes the higher version if every member has given the `wanted` pledge. Otherwise, if this node's own pledge
    /// is overdue, proposes an unchanged topology to end it (G20).
    fn propose_if_due(&self, decisions: &mut Decisions<Topology>, wanted: Option<Pledge>, now: Duration) {
        if decisions.is_proposing() {
            return;
        }

        let topology = decisions.known();
        let is_overdue = self.pledged_since.is_some_and(|since| now >= since + PLEDGE_MAX);
        let version = match wanted {
            Some(pledge) if self.have_all_given(pledge, topology) => pledge.version,
            _ if is_overdue => topology.cluster_version(),
            _ => return,
        };

        // `renewed` is the same topology with the next epoch.
        if let Some(mut next) = topology.renewed() {
            next.raise_cluster_version(version);
            decisions.propose(next);
        }
    }

    /// Whether every member has reported this pledge.
    fn have_all_given(&self, pledge: Pledge, topology: &Topology) -> bool {
        let mut responses = topology.members().iter().map(|member| self.responses.get(&member.id));
        responses.all(|response| response.is_some_and(|response| response.pledge == Some(pledge)))
    }

    /// The next round of requests, if it is due. `pledge` is the pledge to ask for.
    fn requests(
        &mut self,
        topology: &Topology,
        pledge: Option<Pledge>,
        now: Duration,
    ) -> Vec<(NodeId, ReadinessRequest)> {
        if now < self.next_round {
            return Vec::new();
        }
        self.next_round = now + ASK_INTERVAL;

        let request = ReadinessRequest { held: self.held, pledge, is_ordered: self.is_ordered() };
        let asks_all = self.announces_hold || request.is_ordered || pledge.is_some();
        self.announces_hold = false;

        let members = topology.members();
        let count = if asks_all { members.len() } else { members.len().min(ASKED_MAX) };
        let first = self.next_member;
        self.next_member = (first + count) % members.len();

        members.iter().cycle().skip(first).take(count).map(|member| (member.id, request)).collect()
    }
}

/// Why a node that supports the cluster versions up to `highest` cannot join (G18). `None` if it can.
pub fn refuse_join(topology: &Topology, highest: ClusterVersion) -> Option<String> {
    let version = topology.cluster_version();
    if highest >= version {
        return None;
    }

    Some(format!(
        "this node's release is too old: it supports cluster version {highest}, and the cluster is at {version}; \
         start it with the release that the members run"
    ))
}
