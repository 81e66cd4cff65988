//! An operator replaces the releases of nodes, goes back, and holds and finishes the upgrade (G18 to G20). A node of
//! an earlier release is one of this release that offers only a lower cluster version.

use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{ClusterVersion, Topology};
use rondo_server::UpgradeCommand;
use rondo_storage::engine::memory::CrashLoss;

use crate::exclusions;
use crate::plan::faults::Fault;
use crate::world::World;
use crate::world::process::Presence;

/// Name of the invariant G18.
pub const KNOWN_BY_ALL: &str = "every member knows the cluster version";
/// Name of the invariant that an upgrade neither stops nor is undone.
pub const ENDS: &str = "an upgrade ends";

/// Longest time between two steps of the operator.
const PAUSE_MAX: Duration = Duration::from_millis(1_500);

impl World {
    /// The operator's next step. When the faults end, all nodes have the new release.
    pub(crate) fn steer_upgrade(&mut self) {
        let pause = self.random.duration(Duration::ZERO, PAUSE_MAX);
        self.after(pause, Self::steer_upgrade);
        let here: Vec<usize> =
            (0..self.nodes.len()).filter(|&node| self.nodes[node].presence == Presence::Here).collect();
        let old: Vec<usize> =
            here.iter().copied().filter(|&node| self.nodes[node].release < ClusterVersion::HIGHEST).collect();
        let Some(&any) = self.random.pick(&here) else { return };
        if self.now + PAUSE_MAX >= self.setup.heals_at {
            old.into_iter().for_each(|node| self.replace_release(node, ClusterVersion::HIGHEST));
            return self.order(any, UpgradeCommand::Finish);
        }
        match (self.random.below(20), self.random.pick(&old)) {
            (0..=1, _) => self.order(any, UpgradeCommand::Hold),
            (2..=3, _) => self.order(any, UpgradeCommand::Finish),
            (6.., Some(&node)) => self.replace_release(node, ClusterVersion::HIGHEST),
            (4..=10, _) => self.go_back(any),
            _ => {}
        }
    }

    fn order(&mut self, node: usize, command: UpgradeCommand) {
        if self.nodes[node].is_answering(self.now) && !self.nodes[node].release.is_first() {
            self.ask(
                node,
                move |service| async move { service.admin().command_upgrade(command, "operator").await },
                move |world, answer| {
                    world.history.add("upgrades held", (command == UpgradeCommand::Hold && answer.is_ok()).into());
                },
            );
        }
    }

    /// The release with which a node begins, and to which it goes back.
    pub(crate) fn earlier_release(&self, node: usize) -> ClusterVersion {
        self.setup.earlier_releases[node % self.setup.earlier_releases.len()]
    }

    /// Tries its earlier release on a member. An old copy of a disk would let it start although it has pledged.
    fn go_back(&mut self, node: usize) {
        if self.nodes[node].is_answering(self.now) && !self.setup.plan.has(Fault::OldDisk) {
            self.replace_release(node, self.earlier_release(node));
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
        self.nodes[node].disk.votes.as_ref().map(|state| state.version_needed()).unwrap_or_default()
    }

    /// Checks a topology that has just been decided.
    pub(crate) fn check_version(&mut self, decided: &Topology) {
        let (before, version) = (self.topology().cluster_version(), decided.cluster_version());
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

    /// Draws a node whose cluster version has the catalogue. Below it, buckets and tokens are gossiped, and their changes
    /// are safe only without faults.
    pub(crate) fn any_with_catalogue(&mut self) -> Option<usize> {
        let node = self.any_answering()?;
        let version = self.process(node).service.view()?.cluster_version();
        (!exclusions::GOSSIPED_CATALOGUE.applies_if(version < ClusterVersion::CATALOGUE)).then_some(node)
    }

    /// Returns whether the upgrade is not finished although every member is there.
    pub(crate) fn awaits_upgrade(&self) -> bool {
        let is_here = |id| self.nodes[self.index_of(id)].presence == Presence::Here;
        self.setup.upgrade.is_some()
            && self.topology().cluster_version() < ClusterVersion::HIGHEST
            && self.topology().members().iter().all(|member| is_here(member.id))
    }
}
