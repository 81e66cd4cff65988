//! A partition that changes hands, for the tests of C14 and C15.

use super::*;
use rondo_coordinator::MovedReplicas;
use rondo_ring::topology::{Change as Requested, PartitionCopied, Role, TopologyFacts};
use rondo_ring::{Epoch, PartitionId, Topology, TopologyMember};

/// The key's partition moves, because a node joins: one of its three replicas hands it over.
pub(crate) struct Move {
    /// The topologies in which the partition is in `Old`, `Filling`, `Filled`, and at its new replicas.
    pub(crate) steps: Vec<Arc<Topology>>,
    /// The two replicas that stay.
    pub(crate) stays: [NodeId; 2],
    pub(crate) source: NodeId,
    pub(crate) receiver: NodeId,
    /// A node that never owns the key.
    pub(crate) outsider: NodeId,
}

fn member(id: u128) -> TopologyMember {
    TopologyMember { id: NodeId(id), name: id.to_string(), zone: "z".into(), weight: 1, role: Role::Normal }
}

/// Facts with which every phase ends.
fn all_done(topology: &Topology) -> TopologyFacts {
    let copied = |partition| {
        let since = topology.placement(partition, n()).since;
        topology.handovers(partition).into_iter().map(move |h| PartitionCopied {
            receiver: h.receiver,
            partition,
            since,
        })
    };
    TopologyFacts {
        installed: topology.members().iter().map(|m| (m.id, topology.epoch())).collect(),
        complete: (0..topology.current().partitions().get()).map(PartitionId).flat_map(copied).collect(),
        ..TopologyFacts::default()
    }
}

/// A topology whose partitions are copied, because they get this many replicas instead of three.
pub(crate) fn widening(to: ReplicationFactor) -> Arc<Topology> {
    let members = (1..=to.get().into()).map(member).collect();
    let old = bootstrapped(members, PartitionCount::new(8).unwrap(), n());
    Arc::new(old.advance(&TopologyFacts { changes: vec![Requested::Replicas(to)], ..all_done(&old) }).unwrap())
}

impl Move {
    pub(crate) fn new() -> Self {
        (4..).find_map(Self::after_join_to).unwrap()
    }

    /// Returns `None` if the join does not move the key's partition.
    fn after_join_to(members: u128) -> Option<Self> {
        let old = bootstrapped((1..=members).map(member).collect(), PartitionCount::new(8).unwrap(), n());
        let mut join = TopologyFacts { changes: vec![Requested::Join(member(members + 1))], ..all_done(&old) };
        join.installed.insert(NodeId(members + 1), old.epoch());
        let filling = old.advance(&join).unwrap();
        let filled = filling.advance(&all_done(&filling)).unwrap();
        let new = filled.advance(&all_done(&filled)).unwrap();
        let steps: Vec<Arc<Topology>> = [old, filling, filled, new].map(Arc::new).into();
        let replicas = |step: usize| {
            View::new(NodeId(1), steps[step].clone(), |_| Liveness::Up).replicas(key().token(), n()).to_vec()
        };
        let (before, after) = (replicas(0), replicas(3));
        let stays: Vec<NodeId> = before.iter().copied().filter(|replica| after.contains(replica)).collect();
        let receiver = *after.iter().find(|replica| !before.contains(replica))?;
        let source = *before.iter().find(|replica| !after.contains(replica))?;
        let outsider = (1..=members).map(NodeId).find(|node| !before.contains(node) && !after.contains(node))?;
        Some(Self { stays: stays.try_into().ok()?, source, receiver, outsider, steps })
    }

    pub(crate) fn view(&self, node: NodeId, step: usize) -> Arc<View> {
        Arc::new(View::new(node, self.steps[step].clone(), |_| Liveness::Up))
    }

    /// The refusal of a node that knows this step.
    pub(crate) fn refusal(&self, step: usize, refused: Epoch) -> Box<MovedReplicas> {
        Box::new(MovedReplicas::new(&self.view(self.outsider, step), key().token(), refused))
    }

    pub(crate) fn refuses(&self, from: NodeId, step: usize, refused: Epoch) -> Event {
        reply(from, ReplicaReply::Moved(self.refusal(step, refused)))
    }

    /// Starts a write at a replica, up to the moment at which the other replicas get it.
    pub(crate) fn write(&self, node: NodeId, step: usize, w: u8) -> (DrivenWrite, Vec<NodeId>) {
        let (mut write, _) = put(&self.view(node, step), w, client());
        let actions = write.on_event(Event::Updated(Ok(updated())), ms(1));
        (write, merged_at(&actions))
    }
}

/// The nodes that get a merge, sorted.
pub(crate) fn merged_at(actions: &Actions) -> Vec<NodeId> {
    sorted(merges(actions).into_iter().map(|(to, _)| to).collect())
}

pub(crate) fn sorted(mut nodes: Vec<NodeId>) -> Vec<NodeId> {
    nodes.sort();
    nodes
}
