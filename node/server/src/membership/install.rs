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
use super::task::Task;

/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long the connections to a member that has left stay open. Requests may still wait for its replies.
const LAST_REPLIES: Duration = Duration::from_secs(1);

/// How far this node has come with the latest topology.
#[derive(Default)]
pub(super) struct Installation {
    is_preparing: bool,
    next_attempt: Duration,
    /// The writes that step 4 waits for.
    earlier: Option<(Epoch, EarlierWrites)>,
    /// The installed topology.
    pub(super) installed: Epoch,
}

impl Task {
    /// Begins to put the latest durable topology into force, unless that is under way. Must be called often. A node that
    /// does not serve yet only takes names and addresses from it.
    pub(super) fn install_topology(&mut self) {
        let now = self.clock.now();
        let Some(chain) = &mut self.chain else { return };
        let latest = chain.durable().filter(|latest| latest.epoch() > chain.in_force.epoch()).cloned().map(Arc::new);
        let has_catalogue = self.catalogue.as_ref().is_none_or(|catalogue| chain.has_waited_for(catalogue, now));
        let is_informed = chain.is_informed(self.this.id, now) && has_catalogue;
        if !self.serving && !is_informed {
            if let Some(latest) = latest {
                let before = std::mem::replace(&mut chain.in_force, latest);
                self.announce_topology();
                self.note_changes(&before);
                self.forget_departed(&before);
            }
            return;
        }
        let first = || (!self.serving).then(|| chain.in_force.clone());
        let Some(topology) = latest.or_else(first) else { return };
        if !chain.installation.is_preparing && now >= chain.installation.next_attempt {
            chain.installation.is_preparing = true;
            self.prepare(topology);
        }
    }

    fn prepare(&self, topology: Arc<Topology>) {
        let (transfers, events) = (self.transfers.clone(), self.events.clone());
        let n_min = self.buckets.never_resized().pop_first().unwrap_or(topology.n());
        rondo_host::spawn(async move {
            transfers.prepare(&topology, n_min).await;
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::Written(Box::new(move |task| task.on_prepared(topology))));
        });
    }

    fn on_prepared(&mut self, topology: Arc<Topology>) {
        let epoch = topology.epoch();
        self.write(
            move |files| files.save_installed(epoch),
            move |task, written| {
                let now = task.clock.now();
                let Some(chain) = &mut task.chain else { return };
                chain.installation.is_preparing = false;
                match written {
                    Ok(()) => task.put_topology_in_force(topology),
                    Err(error) => {
                        tracing::error!(%error, "a topology could not be installed");
                        chain.installation.next_attempt = now + RETRY_PAUSE;
                    }
                }
            },
        );
    }

    /// Lets the rest of the node use the topology, and the other members know that it does. The first one makes this node
    /// take requests.
    fn put_topology_in_force(&mut self, topology: Arc<Topology>) {
        let Some(chain) = &mut self.chain else { return };
        self.buckets.follow_topology(&topology, &self.store);
        self.store.follow_cluster_version(topology.cluster_version());
        let before = std::mem::replace(&mut chain.in_force, topology);
        self.announce_topology();
        self.note_changes(&before);
        if !self.serving {
            self.note_first();
        }
        self.note_own_role(&before);
        if !std::mem::replace(&mut self.serving, true)
            && let (Some(gossip), Some(start)) = (&mut self.gossip, &self.start)
        {
            gossip.begin(start.instance.0, start.counter);
        }
        self.publish_view();
        self.publish();
        self.forget_departed(&before);
        self.raise_fences();
        self.install_topology();
    }

    /// Frees what this node keeps of the members of an earlier topology that are none any more.
    fn forget_departed(&self, before: &Topology) {
        let Some(chain) = &self.chain else { return };
        let departed = before.members().iter().filter(|member| chain.in_force.member(member.id).is_none());
        for (node, role) in departed.map(|member| (member.id, member.role)) {
            if role != Role::Leaving || mutant("forgets leavers at once") {
                self.network.forget(node);
                continue;
            }
            let network = self.network.clone();
            rondo_host::spawn(async move {
                tokio::time::sleep(LAST_REPLIES).await;
                network.forget(node);
            });
        }
    }

    /// Tells gossip and the connections to other nodes which topology this node uses.
    pub(super) fn announce_topology(&mut self) {
        let (Some(chain), Some(gossip)) = (&self.chain, &mut self.gossip) else { return };
        let topology = &chain.in_force;
        tracing::debug!(epoch = topology.epoch().0, "a topology is in force");
        let members = topology.members().iter().filter(|member| member.role != Role::Lost);
        gossip.set_topology(topology.position(), members.map(|member| (member.id, member.zone.clone())).collect());
        self.network.set_topology(topology);
        self.publish();
    }

    /// Lets this node's store refuse operations that were planned for other owners than the topology in force names.
    fn raise_fences(&mut self) {
        let Some(chain) = &mut self.chain else { return };
        let (topology, this) = (&chain.in_force, self.this.id);
        let partitions = (0..topology.current().partitions().get()).map(PartitionId);
        let fences = partitions.map(|partition| (partition, Fence::of(topology, partition, this)));
        self.store.stability().follow_places(topology.places_of(this));
        let earlier = self.store.partitions().raise_fences(topology.epoch(), fences);
        let earlier = earlier.expect("invariant: a node installs topologies only after its store has begun");
        chain.installation.earlier = Some((topology.epoch(), earlier));
        self.tick_installation();
    }

    /// Notes once everything that was accepted under older topologies is done. Must be called often.
    pub(super) fn tick_installation(&mut self) {
        let Some(installation) = self.chain.as_mut().map(|chain| &mut chain.installation) else { return };
        if let Some((epoch, _)) = installation.earlier.take_if(|(_, earlier)| self.store.are_done(*earlier)) {
            installation.installed = epoch;
            self.publish();
            self.transfers.wake();
        }
    }
}
