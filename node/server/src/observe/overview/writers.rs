//! Finds the node behind an entry of a vector clock. The entry names a storage instance, which is a random number.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use parking_lot::Mutex;
use rondo_api::reports::Question;
use rondo_ring::View;
use rondo_storage::store::{Store, instances_from};
use rondo_storage::versions::ActorId;

use super::{Overview, Reporter, others};

/// Maximum number of instances that a node remembers. It is above the maximum number of members.
const REMEMBERED_MAX: usize = 2048;
/// How many of the instances that follow a remembered one are searched.
const FOLLOWING_MAX: usize = 128;
/// Maximum number of instances in one question.
const ASKED_MAX: usize = 256;

/// The instances that members have used, each with its member's name. A member's own disk has its history, but that is of no
/// use once the member is down, wiped or removed.
#[derive(Default)]
pub(super) struct Writers(Mutex<Remembered>);

#[derive(Default)]
struct Remembered {
    names: BTreeMap<ActorId, String>,
    /// Oldest first.
    order: VecDeque<ActorId>,
}

impl Writers {
    /// Remembers this node's instances, and the one that each other member has last reported.
    pub(super) fn observe(&self, store: &Store, view: &View) {
        for member in view.topology().members() {
            if member.id == view.this() {
                let starts = store.peer_disks().starts();
                starts.instances().chain([store.actor()]).for_each(|instance| self.remember(instance, &member.name));
            } else if let Some(reported) = store.peer_disks().last_reported(member.id) {
                self.remember(reported.start.instance, &member.name);
            }
        }
    }

    fn remember(&self, instance: ActorId, name: &str) {
        let Remembered { names, order } = &mut *self.0.lock();
        if names.contains_key(&instance) {
            return;
        }
        if order.len() == REMEMBERED_MAX {
            order.pop_front().and_then(|oldest| names.remove(&oldest));
        }
        names.insert(instance, name.into());
        order.push_back(instance);
    }

    fn names(&self, wanted: &BTreeSet<u64>) -> BTreeMap<u64, String> {
        let mut found = BTreeMap::new();
        for (first, name) in &self.0.lock().names {
            let following = instances_from(*first).take(FOLLOWING_MAX).map(|instance| instance.0);
            found.extend(
                following.filter(|instance| wanted.contains(instance)).map(|instance| (instance, name.clone())),
            );
        }
        found
    }
}

impl Reporter {
    /// The names that this node knows for these instances.
    pub(super) fn known_writers(&self, instances: &[u64]) -> BTreeMap<u64, String> {
        self.view().inspect(|view| self.writers.observe(&self.parts.store, view));
        self.writers.names(&instances.iter().copied().collect())
    }
}

impl Overview<'_> {
    /// The names of the nodes that wrote under these instances, as far as any reachable member remembers them.
    pub async fn writers(&self, view: &View, instances: BTreeSet<ActorId>) -> BTreeMap<ActorId, String> {
        let mut wanted: Vec<u64> = instances.into_iter().filter(|id| *id != ActorId::REGISTER).map(|id| id.0).collect();
        let mut names = self.reporter.known_writers(&wanted);
        wanted.retain(|instance| !names.contains_key(instance));
        wanted.truncate(ASKED_MAX);
        if !wanted.is_empty() {
            let answers = self.ask::<BTreeMap<u64, String>>(view, others(view), &Question::Writers(wanted)).await;
            names.extend(answers.into_values().flatten());
        }
        names.into_iter().map(|(instance, name)| (ActorId(instance), name)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_instance_is_forgotten_first() {
        let writers = Writers::default();
        for instance in 1..=REMEMBERED_MAX as u64 + 1 {
            writers.remember(ActorId(instance), "n2");
            writers.remember(ActorId(instance), "n2");
        }
        assert_eq!(writers.names(&[1, 2].into()), [(2, "n2".into())].into());
    }
}
