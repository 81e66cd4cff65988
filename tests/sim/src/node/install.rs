//! Puts a decided topology into force, in the order of `node/server/src/membership/install.rs`: leftovers are removed, that
//! is durable, the view is swapped, the fences are raised, and what was accepted before is waited for.
//!
//! The process can be stopped between any two of these steps, and wake up many decisions later.

use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::Now;
use rondo_gossip::decisions::Decided;
use rondo_ring::topology::Role;
use rondo_ring::{Epoch, PartitionId, Topology};
use rondo_storage::store::{EarlierWrites, Fence};

use crate::faults::HEALS_AT;
use crate::world::{ProcessEvent, World};

/// Pause after a failed write (`RETRY_PAUSE`).
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How far a process has come with the latest topology.
#[derive(Default)]
pub struct Installation {
    /// A topology is on its way, from its preparation until its fences are raised.
    is_under_way: bool,
    /// The topology that waits until leftovers are removed.
    preparing: Option<Arc<Topology>>,
    next_attempt: Now,
    earlier: Option<(Epoch, EarlierWrites)>,
    /// The installed topology.
    pub(crate) installed: Epoch,
}

impl World {
    /// Begins to put the latest durable topology into force, unless that is under way.
    pub(crate) fn install_topology(&mut self, node: usize) {
        let (now, this) = (self.clock(node), self.nodes[node].id);
        let membership = &mut self.nodes[node].running().membership;
        let is_serving = membership.is_serving;
        let Some(chain) = &mut membership.chain else { return };
        let latest = chain.durable().filter(|latest| latest.epoch() > chain.in_force.epoch()).cloned().map(Arc::new);
        if !is_serving && !chain.is_informed(this, now) {
            if let Some(latest) = latest {
                chain.in_force = latest;
                self.announce_topology(node);
            }
            return;
        }
        let first = || (!is_serving).then(|| chain.in_force.clone());
        let Some(topology) = latest.or_else(first) else { return };
        if !chain.installation.is_under_way && now >= chain.installation.next_attempt {
            chain.installation.is_under_way = true;
            chain.installation.preparing = Some(topology);
            self.may_fall_asleep(node);
            self.advance_preparation(node);
        }
    }

    /// Goes on with the installation once the leftovers are removed (A7).
    pub(crate) fn advance_preparation(&mut self, node: usize) {
        let process = self.nodes[node].running();
        let Some(chain) = &mut process.membership.chain else { return };
        let Some(topology) = chain.installation.preparing.take() else { return };
        if !process.transfers.machine.may_install(&topology, self.setup.replication()) {
            chain.installation.preparing = Some(topology);
            return self.wake_transfers(node);
        }
        let epoch = topology.epoch();
        self.write_file(
            node,
            move |files| files.installed = epoch,
            move |world, node, is_written| {
                if is_written {
                    return world.put_topology_in_force(node, topology);
                }
                let next_attempt = world.clock(node) + RETRY_PAUSE;
                if let Some(chain) = world.chain(node) {
                    (chain.installation.is_under_way, chain.installation.next_attempt) = (false, next_attempt);
                }
            },
        );
    }

    fn put_topology_in_force(&mut self, node: usize, topology: Arc<Topology>) {
        if self.setup.n < self.setup.n_max || !self.setup.members.resizes.is_empty() {
            let n = topology.filled_factors().next().map_or(self.setup.n, |(_, n)| n.get());
            // A disk that fails is told again with the next topology.
            let _ = self.nodes[node].running().store.follow_replication(&[(String::new(), n)].into());
        }
        let Some(chain) = self.chain(node) else { return };
        let before = std::mem::replace(&mut chain.in_force, topology);
        self.announce_topology(node);
        self.note_own_role(node, &before);
        let membership = &mut self.nodes[node].running().membership;
        if !std::mem::replace(&mut membership.is_serving, true)
            && let (Some(gossip), Some((instance, start))) = (&mut membership.gossip, membership.start)
        {
            gossip.begin(instance, start);
        }
        self.publish_view(node);
        self.publish(node);
        self.may_fall_asleep(node);
        // The other threads of the process already use the new view.
        let until = self.random.duration(Duration::ZERO, Duration::from_millis(1));
        self.at_node(self.now + until, node, ProcessEvent::Fences);
    }

    /// Tells gossip which topology this node uses.
    pub(crate) fn announce_topology(&mut self, node: usize) {
        let membership = &mut self.nodes[node].running().membership;
        let (Some(chain), Some(gossip)) = (&membership.chain, &mut membership.gossip) else { return };
        let members = chain.in_force.members().iter().filter(|member| member.role != Role::Lost);
        gossip
            .set_topology(chain.in_force.position(), members.map(|member| (member.id, member.zone.clone())).collect());
        self.publish(node);
    }

    pub(crate) fn raise_fences(&mut self, node: usize) {
        let this = self.nodes[node].id;
        let process = self.nodes[node].running();
        let Some(chain) = &mut process.membership.chain else { return };
        let topology = &chain.in_force;
        let partitions = (0..topology.current().partitions().get()).map(PartitionId);
        let fences = partitions.map(|partition| (partition, Fence::of(topology, partition, this)));
        process.store.follow_places(topology.places_of(this));
        let earlier = process.store.raise_fences(topology.epoch(), fences).expect("a store over an engine has begun");
        chain.installation.earlier = Some((topology.epoch(), earlier));
        chain.installation.is_under_way = false;
        let epoch = topology.epoch().0;
        self.trace.event(self.now, node, "raises fences", epoch, || format!("of topology {epoch}"));
        self.tick_installation(node);
        self.install_topology(node);
    }

    /// Notes once everything that was accepted under older topologies is done.
    pub(crate) fn tick_installation(&mut self, node: usize) {
        let process = self.nodes[node].running();
        let Some(chain) = &mut process.membership.chain else { return };
        let store = &process.store;
        if let Some((epoch, _)) = chain.installation.earlier.take_if(|(_, earlier)| store.are_done(*earlier)) {
            chain.installation.installed = epoch;
            self.history.count("topologies installed");
            self.wake_transfers(node);
        }
        self.advance_preparation(node);
    }

    /// Stops the process for long in some installations, unless too many nodes are away.
    fn may_fall_asleep(&mut self, node: usize) {
        if self.now >= HEALS_AT || !self.random.chance(self.setup.members.naps) || !self.may_go_away(node) {
            return;
        }
        let lasts = self.random.duration(Duration::from_secs(1), Duration::from_secs(15));
        self.nodes[node].paused_until = self.now + lasts;
        self.nodes[node].slept_since = Some(self.topology.epoch());
        self.clients_wait_for(node);
        self.history.count("naps during an installation");
        self.trace.event(self.now, node, "naps", lasts.as_millis() as u64, || format!("for {lasts:?}"));
    }

    /// Counts a nap that has lasted at least five decisions.
    pub(crate) fn note_end_of_nap(&mut self, node: usize) {
        if let Some(since) = self.nodes[node].slept_since.take()
            && self.topology.epoch().version() >= since.version() + 5
        {
            self.history.count("naps of five decisions");
        }
    }
}
