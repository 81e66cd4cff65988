//! Finds the node behind an entry of a vector clock, so that an operator who inspects a key sees who wrote it.
//!
//! The entry names a storage instance, which is a random number. A member's own disk records the instances that it has
//! used, but that is of no help once the member is down, wiped or removed. So every node also remembers, in memory, the
//! instances that it sees the other members use.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use rondo_api::reports::ReportRequest;
use rondo_ring::View;
use rondo_storage::store::{Store, instances_from};
use rondo_storage::versions::ActorId;

use super::{Overview, Reporter, others};

/// The most instances that a node remembers. It is above the maximum number of members.
const REMEMBERED_MAX: usize = 2048;
/// A node derives each new instance from its previous one. This many successors of a remembered instance are searched.
const FOLLOWING_MAX: usize = 128;
/// The most instances in one request.
const ASKED_MAX: usize = 256;

/// The storage instances that members have used, each with the member's name.
#[derive(Default)]
pub(super) struct InstanceNames(Mutex<RememberedInstances>);

#[derive(Default)]
struct RememberedInstances {
    names: BTreeMap<ActorId, String>,
    /// The keys of `names`, the oldest first.
    order: VecDeque<ActorId>,
}

impl InstanceNames {
    /// Remembers this node's instances, and the one that each other member has last reported.
    fn observe(&self, store: &Store, view: &View) {
        for member in view.topology().members() {
            if member.id == view.this() {
                // `peer_disks` records with which instance each node has started: all of this node's `starts`, and the
                // last one that each peer has reported.
                let starts = store.peer_disks().starts();
                let current = store.actor();
                for instance in starts.instances() {
                    self.remember(instance, &member.name);
                }
                self.remember(current, &member.name);
            } else if let Some(reported) = store.peer_disks().last_reported(member.id) {
                self.remember(reported.start.instance, &member.name);
            }
        }
    }

    fn remember(&self, instance: ActorId, name: &str) {
        let mut remembered = self.0.lock();
        if remembered.names.contains_key(&instance) {
            return;
        }

        if remembered.order.len() == REMEMBERED_MAX
            && let Some(oldest) = remembered.order.pop_front()
        {
            remembered.names.remove(&oldest);
        }

        remembered.names.insert(instance, name.into());
        remembered.order.push_back(instance);
    }

    /// The names of the members that used these instances, for the instances that this node can attribute.
    fn names(&self, wanted: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        let mut names = BTreeMap::new();

        // A process changes its instance whenever it gives up a partition that it has written to. Each new instance is
        // derived from the one before, so one remembered instance also identifies those that follow it.
        for (first, name) in &self.0.lock().names {
            for instance in instances_from(*first).take(FOLLOWING_MAX) {
                if wanted.contains(&instance.0) {
                    names.insert(instance.0, name.clone());
                }
            }
        }

        names
    }
}

impl Reporter {
    /// Remembers the instances that the members use now.
    pub(super) fn remember_writers(&self) {
        if let Some(view) = self.view() {
            self.writers.observe(&self.parts.store, &view);
        }
    }

    /// The names that this node knows for these instances.
    pub(super) fn known_writers(&self, instances: &[u64]) -> BTreeMap<u64, String> {
        self.remember_writers();
        self.writers.names(&instances.iter().copied().collect())
    }
}

impl Overview<'_> {
    /// The names of the nodes that wrote under these instances, as far as any reachable member remembers them.
    pub async fn writers(&self, view: &View, instances: BTreeSet<ActorId>) -> BTreeMap<ActorId, String> {
        // All versions in linearizable buckets have the actor `REGISTER`, which belongs to no node.
        let of_nodes = instances.into_iter().filter(|instance| *instance != ActorId::REGISTER);
        let mut wanted: Vec<u64> = of_nodes.map(|instance| instance.0).collect();
        let mut names = self.reporter.known_writers(&wanted);

        // The other members are asked only for the instances that this node does not know.
        wanted.retain(|instance| !names.contains_key(instance));
        wanted.truncate(ASKED_MAX);
        if !wanted.is_empty() {
            let responses =
                self.ask::<BTreeMap<u64, String>>(view, others(view), &ReportRequest::Writers(wanted)).await;
            names.extend(responses.into_values().flatten());
        }

        names.into_iter().map(|(instance, name)| (ActorId(instance), name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_instance_is_forgotten_first() {
        let writers = InstanceNames::default();
        for instance in 1..=REMEMBERED_MAX as u64 + 1 {
            writers.remember(ActorId(instance), "n2");
            writers.remember(ActorId(instance), "n2");
        }
        assert_eq!(writers.names(&[1, 2].into()), [(2, "n2".into())].into());
    }
}
