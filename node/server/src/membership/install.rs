//! Puts a decided topology into force on this node, in this order:
//!
//! 1. It is durable here (`topology.rs`).
//! 2. What this node still has of partitions that it begins to receive is removed. That this is done is durable, because
//!    a later removal would remove writes that this node has acknowledged (A7).
//! 3. The view is swapped, and the fences are raised.
//! 4. Everything that was accepted before is done. Now the topology is **installed**, and the voters are told.

use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::decisions::Decided;
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, PartitionId, Topology};
use rondo_simulation::mutant;
use rondo_storage::store::{EarlierWrites, Fence};

use super::MembershipEvent;
use super::durable::{HasDurableState, RETRY_PAUSE};
use super::member::Member;

/// How long the connections to a member that has left stay open. Requests may still wait for its replies.
const LAST_REPLIES: Duration = Duration::from_secs(1);

/// How far this node has come with the latest topology.
#[derive(Default)]
pub(super) struct Installation {
    is_preparing: bool,
    has_logged_wait: bool,
    next_attempt: Duration,
    /// The writes that step 4 waits for.
    earlier: Option<(Epoch, EarlierWrites)>,
    /// The installed topology.
    pub(super) installed: Epoch,
}

impl Member {
    /// Begins to put the latest durable topology into force, unless that is under way. Must be called often. A node that
    /// does not serve yet only takes names and addresses from it.
    pub(super) fn install_topology(&mut self) {
        let now = self.now();
        let latest =
            self.chain.durable().filter(|latest| latest.epoch() > self.chain.in_force.epoch()).cloned().map(Arc::new);
        let has_catalogue = self.catalogue.as_ref().is_none_or(|catalogue| self.chain.has_waited_for(catalogue, now));
        let has_time = !self.seeks_time() || self.chain.has_waited_for_answers(now);
        let is_informed = self.chain.is_informed(self.task.this.id, now) && has_catalogue && has_time;
        if !self.serving && (!is_informed || self.waits_for_catalogue()) {
            if let Some(latest) = latest {
                let before = std::mem::replace(&mut self.chain.in_force, latest);
                self.announce_topology();
                self.note_changes(&before);
                self.forget_departed(&before);
            }
            return;
        }
        let first = || (!self.serving).then(|| self.chain.in_force.clone());
        let Some(topology) = latest.or_else(first) else { return };
        if !self.chain.installation.is_preparing && now >= self.chain.installation.next_attempt {
            self.chain.installation.is_preparing = true;
            self.prepare(topology);
        }
    }

    fn waits_for_catalogue(&mut self) -> bool {
        let waits = self.lacks_catalogue();
        if waits && !std::mem::replace(&mut self.chain.installation.has_logged_wait, true) {
            tracing::info!(
                "waiting for the buckets and tokens: this new node needs a response from a member that has them"
            );
        }
        waits
    }

    fn prepare(&self, topology: Arc<Topology>) {
        let (transfers, events) = (self.task.transfers.clone(), self.task.events.clone());
        let n_min = self.task.buckets.never_resized().pop_first().unwrap_or(topology.n());
        rondo_host::spawn(async move {
            transfers.prepare(&topology, n_min).await;
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::ForMember(Box::new(move |member| member.on_prepared(topology))));
        });
    }

    fn on_prepared(&mut self, topology: Arc<Topology>) {
        let epoch = topology.epoch();
        self.write(
            move |files| files.save_installed(epoch),
            move |member, written| {
                member.chain.installation.is_preparing = false;
                match written {
                    Ok(()) => member.put_topology_in_force(topology),
                    Err(error) => {
                        tracing::error!(%error, "a topology could not be installed");
                        member.chain.installation.next_attempt = member.now() + RETRY_PAUSE;
                    }
                }
            },
        );
    }

    /// Lets the rest of the node use the topology, and the other members know that it does. The first one makes this node
    /// take requests.
    fn put_topology_in_force(&mut self, topology: Arc<Topology>) {
        self.task.buckets.follow_topology(&topology, &self.task.store);
        self.task.store.follow_cluster_version(topology.cluster_version());
        let before = std::mem::replace(&mut self.chain.in_force, topology);
        self.chain.note_replaced(&before);
        self.announce_topology();
        self.note_changes(&before);
        if !self.serving {
            self.note_first();
        }
        self.note_own_role(&before);
        if !std::mem::replace(&mut self.serving, true)
            && let Some(start) = &self.start
        {
            self.gossip.begin(start.instance.0, start.counter);
        }
        self.publish_view();
        self.publish();
        self.forget_departed(&before);
        self.raise_fences();
        self.install_topology();
    }

    /// Frees what this node keeps of the members of an earlier topology that are none any more.
    fn forget_departed(&self, before: &Topology) {
        let departed = before.members().iter().filter(|member| self.chain.in_force.member(member.id).is_none());
        for (node, role) in departed.map(|member| (member.id, member.role)) {
            if role != Role::Leaving || mutant("forgets leavers at once") {
                self.task.network.forget(node);
                continue;
            }
            let network = self.task.network.clone();
            rondo_host::spawn(async move {
                tokio::time::sleep(LAST_REPLIES).await;
                network.forget(node);
            });
        }
    }

    /// Tells gossip and the connections to other nodes which topology this node uses.
    pub(super) fn announce_topology(&mut self) {
        let topology = &self.chain.in_force;
        tracing::debug!(epoch = topology.epoch().0, "a topology is in force");
        let members = topology.members().iter().filter(|member| member.role != Role::Lost);
        self.gossip.set_topology(topology.position(), members.map(|member| (member.id, member.zone.clone())).collect());
        self.task.network.set_topology(topology);
        self.publish();
    }

    /// Lets this node's store refuse operations that were planned for other replicas than the topology in force names.
    fn raise_fences(&mut self) {
        let (topology, this) = (&self.chain.in_force, self.task.this.id);
        let partitions = (0..topology.current().partitions().get()).map(PartitionId);
        let fences = partitions.map(|partition| (partition, Fence::of(topology, partition, this)));
        self.task.store.stability().follow_places(topology.places_of(this));
        let earlier = self.task.store.partitions().raise_fences(topology.epoch(), fences);
        let earlier = earlier.expect("invariant: a node installs topologies only after its store has begun");
        self.chain.installation.earlier = Some((topology.epoch(), earlier));
        self.tick_installation();
    }

    /// Notes once everything that was accepted under older topologies is done. Must be called often.
    pub(super) fn tick_installation(&mut self) {
        let installation = &mut self.chain.installation;
        if let Some((epoch, _)) = installation.earlier.take_if(|(_, earlier)| self.task.store.are_done(*earlier)) {
            installation.installed = epoch;
            self.publish();
            self.task.transfers.wake();
        }
    }
}
