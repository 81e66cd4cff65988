//! What the simulator knows of the topologies that the cluster decides on, and whether it has come to rest.

use std::sync::Arc;

use rondo_ring::topology::Role;
use rondo_ring::{NodeId, PartitionId, Phase, Replication, Topology};
use rondo_storage::Key;
use rondo_storage::engine::Engine;
use rondo_storage::engine::Keyspace;

use crate::invariants::{moves, ownership, successors};
use crate::node::{Node, Presence, Process};
use crate::setup::BUCKET;
use crate::world::World;

impl World {
    /// Notes a topology that a node has on disk as decided.
    pub(crate) fn note_topology(&mut self, topology: &Topology) {
        successors::on_decision(&mut self.history, &mut self.decided, topology, self.now);
        if topology.epoch() > self.topology.epoch() {
            if let Some(n) = topology.resized(BUCKET).filter(|n| n.changes() && *n != self.replication_now()) {
                self.history.count(if n.after < n.before { "resizes down" } else { "resizes up" });
            }
            self.check_version(topology);
            self.topology = Arc::new(topology.clone());
            self.history.count("topologies decided");
            let epoch = topology.epoch().0;
            self.trace.event(self.now, 0, "decided", epoch, || describe(topology));
        }
    }

    /// Returns the owners that reads of a key ask at present.
    pub(crate) fn owners(&self, key: &Key) -> Vec<NodeId> {
        let partition = self.topology.current().partition_of(key.token());
        self.topology.placement(partition, self.replication_now()).read_set().to_vec()
    }

    fn replication_now(&self) -> Replication {
        self.topology.replication(BUCKET, self.setup.replication())
    }

    /// Returns whether the bucket does not have the N that it is to have.
    fn awaits_resize(&self) -> bool {
        self.setup.members.wanted_n(self.now).is_some_and(|n| self.replication_now() != n.into())
    }

    /// Returns whether a node takes requests although the cluster has declared it lost.
    pub(crate) fn serves_although_lost(&self) -> bool {
        let is_lost = |id| self.topology.member(id).is_none_or(|member| member.role == Role::Lost);
        self.running().any(|(node, process)| process.view.is_some() && is_lost(self.nodes[node].id))
    }

    fn partitions(&self) -> impl Iterator<Item = PartitionId> + use<> {
        (0..self.topology.current().partitions().get()).map(PartitionId)
    }

    fn is_running(&self, id: NodeId) -> bool {
        self.nodes[self.index_of(id)].process.is_some()
    }

    /// Returns the partitions that have to move and could. The nodes that they need are up.
    fn stuck(&self) -> Vec<PartitionId> {
        let Some(next) = self.topology.next() else { return Vec::new() };
        let is_stuck = |partition: &PartitionId| {
            let phase = self.topology.placement(*partition, self.topology.n()).phase;
            let moves = self.topology.current().owners(*partition) != next.owners(*partition) && phase != Phase::New;
            let handovers = self.topology.handovers(*partition);
            let needed = handovers.iter().flat_map(|handover| handover.sources.iter().chain([&handover.receiver]));
            moves && needed.into_iter().all(|id| self.is_running(*id))
        };
        self.partitions().filter(is_stuck).collect()
    }

    /// Returns the members that leave or were lost, unless they still need a node that is down.
    fn leaving(&self) -> Vec<usize> {
        let is_blocked = self.topology.next().is_some() && self.stuck().is_empty();
        let leaving = self.topology.members().iter().filter(|member| member.role != Role::Normal && !is_blocked);
        leaving.map(|member| self.index_of(member.id)).collect()
    }

    /// Returns the partitions of which a node holds rows although it does not own them.
    fn strange_rows(&self) -> Vec<(usize, PartitionId)> {
        let mut strange = Vec::new();
        for (node, process) in self.running() {
            let rows = self.nodes[node].disk.engine.scan(Keyspace::Objects, &[], None, usize::MAX).unwrap_or_default();
            let keys = rows.into_iter().filter_map(|(row, _)| Key::from_row(row).ok());
            let mut held: Vec<PartitionId> =
                keys.map(|key| self.topology.current().partition_of(key.token())).collect();
            held.dedup();
            let owns = |partition: &PartitionId| {
                // A node that has restarted does not know which buckets it had in an earlier place.
                let n = if self.history.is_calm { self.replication_now() } else { self.topology.n().into() };
                let placement = self.topology.placement(*partition, n);
                placement.takes_writes(self.nodes[node].id)
            };
            let is_strange = |partition: &PartitionId| !owns(partition) && process.view.is_some();
            strange.extend(held.into_iter().filter(is_strange).map(|partition| (node, partition)));
        }
        strange
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(node, n)| Some((node, n.process.as_ref()?)))
    }

    /// Returns whether nothing is left to move, to copy, to remove or to refill, no node is on its way in or out, and
    /// no change is requested.
    pub(crate) fn is_at_rest(&self) -> bool {
        let is_there = |node: &Node| node.presence != Presence::Here || node.process.is_some();
        let is_done = |(_, process): (usize, &Process)| {
            let Some(chain) = &process.membership.chain else { return false };
            let epoch = self.topology.epoch();
            chain.installation.installed == epoch
                && !chain.reports.has_requests()
                && process.transfers.machine.has_left(epoch)
                && !process.membership.departure.is_over()
                && process.store.untrusted().is_empty()
        };
        let is_settled =
            self.stuck().is_empty() && self.leaving().is_empty() && !self.has_requests() && !self.awaits_resize();
        let is_quiet = self.strange_rows().is_empty() && self.kept_hints().is_empty();
        is_settled
            && is_quiet
            && !self.awaits_upgrade()
            && self.nodes.iter().all(is_there)
            && self.running().all(is_done)
    }

    /// Checks where the data is at the end of the run.
    pub(crate) fn judge_moves(&mut self) {
        let (stuck, leaving, strange) = (self.stuck(), self.leaving(), self.strange_rows());
        let mut stuck: Vec<String> = stuck.into_iter().map(|partition| self.describe_move(partition)).collect();
        stuck.extend(self.awaits_resize().then(|| format!("the bucket, with {:?}", self.replication_now())));
        moves::in_the_end(&mut self.history, &stuck, &leaving, self.now);
        ownership::in_the_end(&mut self.history, &strange, self.now);
    }
}

impl World {
    /// Says how far a partition has moved, and what its receivers wait for.
    fn describe_move(&self, partition: PartitionId) -> String {
        let placement = self.topology.placement(partition, self.topology.n());
        let receivers = self.topology.handovers(partition).into_iter().filter_map(|handover| {
            let node = self.index_of(handover.receiver);
            let process = self.nodes[node].process.as_ref()?;
            let receiving = process.transfers.machine.progress(self.nodes[node].clock(self.now)).receiving;
            let progress = receiving.into_iter().find(|progress| progress.partition == partition);
            let Some(chain) = &process.membership.chain else {
                return Some(format!("node {node} waits for {}", process.membership.bootstrap.waiting_for()));
            };
            let installed = chain.installation.installed.0;
            Some(format!("node {node} has installed {installed} and copies {progress:?}"))
        });
        format!("{partition:?} {placement:?}: {}", receivers.collect::<Vec<_>>().join(", "))
    }
}

/// The members of a topology and how far its partitions have moved, for the trace.
fn describe(topology: &Topology) -> String {
    let members: Vec<String> =
        topology.members().iter().map(|member| format!("{}:{:?}", member.id.0 - 1, member.role)).collect();
    let phases = (0..topology.current().partitions().get()).map(PartitionId);
    let phase = |partition| match topology.placement(partition, topology.n()).phase {
        Phase::Old => 'o',
        Phase::Filling => 'f',
        Phase::Filled => 'F',
        Phase::New => 'n',
    };
    let phases: String = phases.map(phase).collect();
    let n = topology.resized(BUCKET).map(|n| format!(" n {} to {}", n.before.get(), n.after.get())).unwrap_or_default();
    format!("epoch {} {members:?} voters {:?} {phases}{n}", topology.epoch().0, topology.voters().len())
}
