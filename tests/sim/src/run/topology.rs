//! What the simulator knows of the topologies that the cluster decides on, and whether it has come to rest.

use std::sync::Arc;
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, PartitionId, Phase, Replication, Topology, View};
use rondo_storage::Key;
use rondo_storage::engine::Engine;
use rondo_storage::engine::Keyspace;

use crate::exclusions;
use crate::invariants::{hints, moves, ownership, successors};
use crate::plan::geography::RegionChange;
use crate::plan::setup::{BucketPlan, factor};
use crate::world::World;
use crate::world::process::{Node, Presence, Process};

impl World {
    /// Notes a topology that a node has on disk as decided.
    pub(crate) fn note_topology(&mut self, node: usize, topology: &Topology) {
        if let Some(before) = self.decided.values().next_back().filter(|last| topology.epoch() > last.epoch()).cloned()
        {
            for (_, n) in
                topology.resized_buckets().filter(|(name, n)| n.changes() && before.own_resize_entry(name) != Some(*n))
            {
                self.history.count(if n.after < n.before { "resizes down" } else { "resizes up" });
            }
            self.check_released(&before, topology);
            self.check_version(topology);
            self.history.count("topologies decided");
            self.trace.event(self.now, node, "decided", topology.epoch().0, || describe(topology));
        }
        let is_second = self.decided.get(&topology.epoch()).is_some_and(|first| **first != *topology);
        if exclusions::FORGOTTEN_DECISION.applies_if(is_second && self.has_several_losses()) {
            return;
        }
        successors::on_decision(&mut self.history, &mut self.decided, topology, self.now);
        self.check_clocks();
        if self.has_faults
            && self.random.chance(self.setup.members.naps)
            && self.may_go_away(node)
            && !self.an_old_disk_needs_witnesses()
        {
            self.history.count("naps during an installation");
            self.pause(node, Duration::from_secs(15));
            let since = topology.epoch().version();
            self.at(self.nodes[node].paused_until, move |world| {
                world.history.add("naps of five decisions", (world.topology().epoch().version() >= since + 5).into());
            });
        }
    }

    /// Checks that a member that has left can be switched off. An old disk may bring back hints that were delivered.
    fn check_released(&mut self, before: &Topology, after: &Topology) {
        let is_next = before.epoch().next_version() == Some(after.epoch());
        let has_left = |id| after.member(id).is_none() && before.member(id).is_some_and(|it| it.role == Role::Leaving);
        let is_judged = |node: &Node| {
            is_next && !node.is_restored && node.removable_until.is_zero() && node.id.is_some_and(has_left)
        };
        let released = self.running().filter(|(node, _)| is_judged(&self.nodes[*node]));
        let found =
            released.filter(|(_, process)| process.store.hints().counts().iter().any(|(_, kept)| kept.count > 0));
        let found = Vec::from_iter(found.map(|(node, _)| format!("node {node} has left with hints")));
        self.violated(hints::NAME, found);
    }

    /// Returns the replicas that reads of a key ask at present.
    pub(crate) fn replicas(&self, key: &Key) -> Vec<usize> {
        let partition = self.topology().current().partition_of(key.token());
        let placement = self.topology().placement(partition, self.replication(key.bucket()));
        placement.read_set().iter().map(|&id| self.index_of(id)).collect()
    }

    fn replication(&self, bucket: &str) -> Replication {
        let first = self
            .running()
            .find(|(_, it)| it.service.view().is_some())
            .map(|(_, it)| it.service.bucket(bucket).first_n());
        let planned = self.setup.buckets.iter().find(|plan| plan.name == bucket).map_or(self.setup.n, |plan| plan.n);
        self.topology().replication(bucket, first.unwrap_or(factor(planned).into()))
    }

    /// Returns whether the bucket has the N that it is to have, in a table that is wide enough.
    pub(crate) fn has_replicas(&self, bucket: &BucketPlan) -> bool {
        let n = factor(bucket.wanted_n(self.now));
        self.replication(bucket.name) == n.into() && self.topology().current().n() >= n
    }

    /// Returns whether the table is to have no more replicas than the buckets need.
    pub(crate) fn has_narrowest_table(&self) -> bool {
        let needed = self.setup.buckets.iter().map(|bucket| bucket.wanted_n(self.now)).fold(self.setup.n, u8::max);
        // The model's buckets spread to a new region.
        self.topology().goal().n().get() <= needed || self.setup.region_change() == Some(RegionChange::Gain)
    }

    /// Returns whether a node is, or still counts on, a member that was removed in its absence and has come back.
    pub(crate) fn counts_on_a_removed_member(&self, node: usize) -> bool {
        let Some(view) = self.process(node).service.view() else { return false };
        let is_lost = |topology: &Topology, id| topology.member(id).is_none_or(|member| member.role == Role::Lost);
        let returned = self.nodes.iter().filter(|it| it.presence == Presence::Here && !it.removable_until.is_zero());
        returned
            .filter_map(|it| it.id)
            .any(|id| is_lost(self.topology(), id) && (id == view.this() || !is_lost(view.topology(), id)))
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.topology().current().partitions().get()).map(PartitionId)
    }

    fn is_running(&self, id: NodeId) -> bool {
        self.nodes[self.index_of(id)].process.is_some()
    }

    /// Returns the partitions that have to move and could. The nodes that they need are up.
    fn stuck(&self) -> Vec<PartitionId> {
        let Some(next) = self.topology().next() else { return Vec::new() };
        let is_stuck = |partition: &PartitionId| {
            let phase = self.topology().placement(*partition, self.topology().n()).phase;
            let moves =
                self.topology().current().replicas(*partition) != next.replicas(*partition) && phase != Phase::New;
            let handovers = self.topology().handovers(*partition);
            let needed = handovers.iter().flat_map(|handover| handover.sources.iter().chain([&handover.receiver]));
            moves && needed.into_iter().all(|id| self.is_running(*id))
        };
        self.partitions().filter(is_stuck).collect()
    }

    /// Returns the members that leave or were lost, unless they still need a node that is down.
    fn leaving(&self) -> Vec<usize> {
        let is_blocked = self.topology().next().is_some() && self.stuck().is_empty();
        let leaving = self.topology().members().iter().filter(|member| member.role != Role::Normal && !is_blocked);
        let is_away = |id| self.nodes[self.index_of(id)].presence == Presence::Away;
        let due =
            leaving.filter(|it| !exclusions::ABSENT_MEMBER.applies_if(it.role == Role::Leaving && is_away(it.id)));
        due.map(|member| self.index_of(member.id)).collect()
    }

    /// Returns the partitions of which a node holds rows although it does not own them.
    fn strange_rows(&self) -> Vec<(usize, PartitionId)> {
        let mut strange = Vec::new();
        for (node, process) in self.running() {
            let rows = self.nodes[node].disk.engine.scan(Keyspace::Objects, &[], None, usize::MAX).unwrap_or_default();
            let keys = rows.into_iter().filter_map(|(row, _)| Key::from_row(row).ok());
            for key in keys.filter(|key| {
                self.setup.buckets.iter().any(|it| it.name == key.bucket()) && process.service.view().is_some()
            }) {
                let partition = self.topology().current().partition_of(key.token());
                let placement = self.topology().placement(partition, self.replication(key.bucket()));
                if !placement.takes_writes(process.service.node_id()) {
                    strange.push((node, partition));
                }
            }
        }
        strange
    }

    /// The hints that are left, except those for nodes that stay away.
    pub(crate) fn kept_hints(&self) -> Vec<(usize, NodeId, u64)> {
        let is_away = |target| self.nodes[self.index_of(target)].presence == Presence::Away;
        let all = self.running().flat_map(|(node, it)| {
            it.store.hints().counts().into_iter().map(move |(target, kept)| (node, target, kept.count))
        });
        all.filter(|&(_, target, count)| count > 0 && !is_away(target)).collect()
    }

    /// Returns the nodes that are on their way in or out, or that have something to install, to refill or to remove.
    fn restless(&self) -> Vec<usize> {
        let is_done = |Process { service, store, .. }: &Process| {
            let is_current = |view: Arc<View>| {
                view.topology().epoch() == self.topology().epoch()
                    && view.topology().member(view.this()).is_some()
                    && view
                        .topology()
                        .members()
                        .iter()
                        .all(|member| !self.is_running(member.id) || view.liveness(member.id) == Liveness::Up)
            };
            service.view().is_some_and(is_current)
                && store.recovery().untrusted().is_empty()
                && service.admin().own_transfers().leaving.is_empty()
        };
        let rests = |node: &Node| match &node.process {
            Some(process) => node.is_answering(self.now) && is_done(process),
            None => node.presence != Presence::Here,
        };
        (0..self.nodes.len()).filter(|&node| !rests(&self.nodes[node])).collect()
    }

    /// Returns whether nothing is left to move, to copy, to remove or to refill, and no change is requested.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.now >= self.requested_until
            && self.restless().is_empty()
            && self.stuck().is_empty()
            && self.leaving().is_empty()
            && self.setup.buckets.iter().all(|bucket| bucket.exists && self.has_replicas(bucket))
            && self.kept_hints().is_empty()
            && !self.awaits_upgrade()
            && self.strange_rows().is_empty()
            && self.is_contract_idle()
            && self.are_transactions_idle()
    }

    /// Checks where the data is at the end of the run.
    pub(crate) fn judge_moves(&mut self) {
        let (leaving, strange) = (self.leaving(), self.strange_rows());
        let describe =
            |partition| format!("{partition:?} {:?}", self.topology().placement(partition, self.topology().n()));
        let mut stuck: Vec<String> = self.stuck().into_iter().map(describe).collect();
        let unfinished = self.setup.buckets.iter().filter(|bucket| !self.has_replicas(bucket));
        stuck.extend(unfinished.map(|bucket| format!("{}, with {:?}", bucket.name, self.replication(bucket.name))));
        moves::in_the_end(&mut self.history, &stuck, &leaving, self.now);
        ownership::in_the_end(&mut self.history, &strange, self.now);
        for node in self.restless() {
            let state = self.nodes[node].process.as_ref().map(|it| {
                (it.service.readiness(), it.store.recovery().untrusted(), it.service.admin().own_transfers())
            });
            self.violated(moves::NAME, [format!("node {node} does not come to rest: {state:?}")]);
        }
    }
}

/// The members of a topology and how far its partitions have moved, for the trace.
fn describe(topology: &Topology) -> String {
    let members: Vec<String> =
        topology.members().iter().map(|member| format!("{}:{:?}", member.name, member.role)).collect();
    let phases = (0..topology.current().partitions().get()).map(PartitionId);
    let phase = |partition| match topology.placement(partition, topology.n()).phase {
        Phase::Old => 'o',
        Phase::Filling => 'f',
        Phase::Filled => 'F',
        Phase::New => 'n',
    };
    let phases: String = phases.map(phase).collect();
    let (n, resized) = (topology.n().get(), Vec::from_iter(topology.resized_buckets()));
    format!("epoch {} {members:?} voters {:?} {phases} n {n} {resized:?}", topology.epoch().0, topology.voters().len())
}
