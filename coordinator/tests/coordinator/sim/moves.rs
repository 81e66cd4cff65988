//! Partitions that change hands: nodes install topologies, refuse operations that were planned for other owners, copy
//! what they receive, and remove what they give up.

use std::sync::Arc;

use rondo_coordinator::{Action, MovedOwners, ReplicaRequest};
use rondo_ring::topology::{Change, Copied, Facts, Handover};
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, ReplicationFactor, Topology, View};
use rondo_storage::Key;

use super::Sim;

/// The kind of an operation on a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).unwrap()
}

impl Sim {
    /// Returns the present owners if this node's store refuses the action.
    pub(super) fn refuses_here(&mut self, node: usize, action: &Action, planned: Epoch) -> Option<Box<MovedOwners>> {
        match action {
            Action::UpdateHere { key, .. } | Action::MergeHere { key, .. } => {
                self.refusal(node, key, Access::Write, planned)
            }
            Action::ReadHere { key } => self.refusal(node, key, Access::Read, planned),
            _ => None,
        }
    }

    /// Returns the present owners if the node refuses a request.
    pub(super) fn refuses(
        &mut self,
        node: usize,
        request: &ReplicaRequest,
        planned: Epoch,
    ) -> Option<Box<MovedOwners>> {
        match request {
            ReplicaRequest::Merge { key, .. } => self.refusal(node, key, Access::Write, planned),
            ReplicaRequest::Read { key, .. } => self.refusal(node, key, Access::Read, planned),
            _ => None,
        }
    }

    fn refusal(&mut self, node: usize, key: &Key, access: Access, planned: Epoch) -> Option<Box<MovedOwners>> {
        let view = View::new(self.nodes[node].id, self.nodes[node].installed.clone(), |_| rondo_ring::Liveness::Up);
        let placement = view.placement(key.token(), n());
        let accepts = match access {
            Access::Read => placement.accepts_read(planned),
            Access::Write => placement.accepts_write(view.this(), planned),
        };
        self.checks.refused += u64::from(!accepts);
        (!accepts).then(|| Box::new(MovedOwners::new(&view, key.token(), planned)))
    }

    fn index(id: NodeId) -> usize {
        id.0 as usize - 1
    }

    /// A node can install a topology, and copy or send a partition, while no write waits for its disk.
    fn is_ready(&self, node: usize) -> bool {
        self.serves(node) && self.nodes[node].committed_at < self.now
    }

    /// Some nodes do what the last topology asks for, and with these changes the voters decide on the next one.
    pub fn govern(&mut self, changes: Vec<Change>) {
        self.checks.moves = true;
        for node in 0..self.nodes.len() {
            if self.is_ready(node) && self.random.chance(700) {
                self.install(node);
            }
        }
        for partition in (0..self.topology.current().partitions().get()).map(PartitionId) {
            self.copy(partition);
        }
        let facts = Facts {
            changes,
            down: self.nodes.iter().filter(|node| node.dead_since.is_some()).map(|node| node.id).collect(),
            installed: self.nodes.iter().map(|node| (node.id, node.installed.epoch())).collect(),
            complete: self.complete.clone(),
            ..Facts::default()
        };
        if let Some(next) = self.topology.advance(&facts) {
            self.topology = Arc::new(next);
        }
    }

    fn install(&mut self, node: usize) {
        let topology = self.topology.clone();
        let node = &mut self.nodes[node];
        let (id, previous) = (node.id, std::mem::replace(&mut node.installed, topology.clone()).epoch());
        node.store.retain(|key| {
            let placement = topology.placement(topology.current().partition_of(key.token()), n());
            let receives = placement.phase == Phase::Filling && !placement.read_set().contains(&id);
            // A receiver begins with nothing.
            placement.takes_writes(id) && !(receives && placement.since > previous)
        });
    }

    /// The receivers of a partition copy what their sources hold, if all of them have installed the phase.
    fn copy(&mut self, partition: PartitionId) {
        let topology: Arc<Topology> = self.topology.clone();
        let placement = topology.placement(partition, n());
        if placement.phase != Phase::Filling {
            return;
        }
        for Handover { receiver, sources } in topology.handovers(partition) {
            let since = placement.since;
            let is_ready = |id: &NodeId| {
                let node = Self::index(*id);
                self.is_ready(node) && self.nodes[node].installed.epoch() >= since
            };
            if !sources.iter().chain([&receiver]).all(is_ready) {
                continue;
            }
            for source in sources {
                let held = self.nodes[Self::index(source)].store.durable.clone();
                let moved = |key: &Key| topology.current().partition_of(key.token()) == partition;
                for (key, object) in held.iter().filter(|(key, _)| moved(key)) {
                    self.nodes[Self::index(receiver)].store.copy(key, object);
                }
            }
            self.complete.insert(Copied { receiver, partition, since });
        }
    }
}
