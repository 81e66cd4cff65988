//! An operator replaces the releases of nodes, goes back, and holds and finishes the upgrade (G18 to G20). Nodes take the
//! steps of `node/server/src/membership/upgrade.rs`.

use std::time::Duration;

use rondo_gossip::Message;
use rondo_gossip::upgrade::{NOT_UNDERSTOOD, Question};
use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Liveness, Topology};
use rondo_storage::engine::memory::CrashLoss;

use crate::fault_plan::Fault;
use crate::faults::HEALS_AT;
use crate::mutant::Mutant;
use crate::node::Presence;
use crate::world::{Event, World};

/// Name of the invariant G18.
pub const KNOWN_BY_ALL: &str = "every member knows the cluster version";
/// Name of the invariant that an upgrade neither stops nor is undone.
pub const ENDS: &str = "an upgrade ends";

/// Longest time between two steps of the operator.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);

impl World {
    pub(crate) fn tick_upgrade(&mut self, node: usize) {
        if self.nodes[node].release.is_first() {
            return;
        }
        let (now, this) = (self.clock(node), self.nodes[node].id);
        let Some(topology) = self.chain(node).map(|chain| chain.in_force.clone()) else { return };
        let members = topology.members().iter().map(|member| member.id);
        let down = members.filter(|&id| self.liveness_seen_by(node, id) == Liveness::Down).collect();
        let membership = &mut self.nodes[node].running().membership;
        let Some(chain) = &mut membership.chain else { return };
        for (to, question) in membership.upgrade.tick(&mut chain.decisions, &down, now) {
            if to == this {
                self.answer_version(node, question, move |world, node, answer| {
                    world.nodes[node].running().membership.upgrade.reply(to, &answer);
                });
            } else {
                self.call_member(node, to, Message::AskVersion(question));
            }
        }
    }

    /// Answers a question about the cluster version, once the pledge in the answer is durable.
    pub(crate) fn answer_version(
        &mut self,
        node: usize,
        question: Question,
        then: impl FnOnce(&mut Self, usize, Message) + 'static,
    ) {
        if self.nodes[node].release.is_first() {
            return then(self, node, Message::Declined(NOT_UNDERSTOOD.into()));
        }
        let membership = &mut self.nodes[node].running().membership;
        let Some(chain) = &mut membership.chain else {
            return then(self, node, Message::Declined("not a member of a formed cluster".into()));
        };
        let answer = Message::Version(membership.upgrade.handle(question, &mut chain.decisions));
        if self.mutant == Mutant::PledgesTooEarly {
            return then(self, node, answer);
        }
        self.once_topology_is_durable(node, |world, node, is_written| {
            then(world, node, if is_written { answer } else { Message::Declined("the disk fails".into()) });
        });
    }

    /// The operator's next step. When the faults end, all nodes have the new release.
    pub(crate) fn steer_upgrade(&mut self) {
        let pause = self.random.duration(Duration::ZERO, PAUSE_MAX);
        self.at(self.now + pause, Event::Upgrade);
        let here: Vec<usize> =
            (0..self.nodes.len()).filter(|&node| self.nodes[node].presence == Presence::Here).collect();
        let old: Vec<usize> = here.iter().copied().filter(|&node| self.nodes[node].release.is_first()).collect();
        let Some(&any) = self.random.pick(&here) else { return };
        if self.now + PAUSE_MAX >= HEALS_AT {
            old.into_iter().for_each(|node| self.replace_release(node, ClusterVersion::HIGHEST));
            return self.order_finish(any);
        }
        match (self.random.below(20), self.random.pick(&old)) {
            (0, _) => self.order_hold(any),
            (1..=3, _) => self.order_finish(any),
            (6.., Some(&node)) => self.replace_release(node, ClusterVersion::HIGHEST),
            (4..=10, _) => self.go_back(any),
            _ => {}
        }
    }

    fn order_hold(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].process
            && let Some(chain) = &process.membership.chain
            && process.membership.upgrade.hold(&chain.decisions)
        {
            self.history.count("upgrades held");
        }
    }

    fn order_finish(&mut self, node: usize) {
        let now = self.clock(node);
        if let Some(process) = &mut self.nodes[node].process {
            process.membership.upgrade.finish(now);
        }
    }

    /// Tries the previous release on a member. An old copy of a disk would let it start, and only the handshake, which is not
    /// simulated, would refuse it.
    fn go_back(&mut self, node: usize) {
        if self.nodes[node].is_answering(self.now) && !self.setup.plan.has(Fault::OldDisk) {
            self.replace_release(node, ClusterVersion::FIRST);
        }
    }

    fn replace_release(&mut self, node: usize, release: ClusterVersion) {
        if self.nodes[node].process.is_some() {
            self.crash(node, CrashLoss::Process);
            let away = self.random.duration(Duration::from_millis(50), Duration::from_millis(500));
            self.start_later(node, away);
        }
        if release < self.version_needed(node) {
            return self.history.count("earlier releases refused");
        }
        if release < std::mem::replace(&mut self.nodes[node].release, release) {
            self.history.count("ways back");
        }
    }

    /// The version without which a release does not start on this node's disk.
    fn version_needed(&self, node: usize) -> ClusterVersion {
        self.nodes[node].disk.files.topology.as_ref().map(|state| state.version_needed()).unwrap_or_default()
    }

    /// Checks a topology that has just been decided.
    pub(crate) fn check_version(&mut self, decided: &Topology) {
        let (before, version) = (self.topology.cluster_version(), decided.cluster_version());
        if version < before {
            self.history.violated(ENDS, self.now, format!("the cluster version falls to {version}"));
        } else if version > before {
            self.history.count("upgrades finished");
        }
        let needs_pledges = version > before && !self.setup.plan.has(Fault::OldDisk);
        for member in decided.members().iter().filter(|member| member.role != Role::Lost) {
            let node = self.index_of(member.id);
            if self.nodes[node].release < version || needs_pledges && self.version_needed(node) < version {
                self.history.violated(KNOWN_BY_ALL, self.now, format!("node {node} can run without version {version}"));
            }
        }
    }

    /// Returns whether the upgrade is not finished although every member is there.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        let is_here = |id| self.nodes[self.index_of(id)].presence == Presence::Here;
        self.setup.upgrade.is_some()
            && self.topology.cluster_version() < ClusterVersion::HIGHEST
            && self.topology.members().iter().all(|member| is_here(member.id))
    }
}
