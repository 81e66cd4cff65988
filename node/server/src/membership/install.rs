//! Installs a topology on this node, after the voters have decided it. The steps are:
//!
//! 1. The topology is stored on this node's disk (`topology.rs`).
//! 2. The node *prepares*: it removes any leftover rows of the partitions that it begins to receive. They are from an
//!    earlier time as a replica, and would bring back keys that were deleted since. It records on disk that it has done
//!    so, because a second removal after a restart would delete writes that it has acknowledged (A7).
//! 3. The topology is put *in force*. Coordinators get a new view, and the store raises its fences, so that it rejects
//!    operations that were planned for other replicas.
//! 4. All operations that the store accepted before step 3 finish. The topology is now *installed*, and the node
//!    reports that to the voters.
//!
//! The first topology that a process puts in force makes it serve requests. A starting node first waits briefly to
//! learn the cluster's topology, catalogue and time. Meanwhile it only *follows* new topologies: it uses their members,
//! but takes none of steps 2 to 4.
//!
//! These are methods of `Member`, the membership task's state. Its field `chain` is this node's part in the decisions
//! on the topology, and `task` has the node's other services, such as the store. `publish` passes the present state to
//! the rest of the node.
//!
//! Up to three topologies are in play. With epoch 9 just decided, a node might have:
//!
//! ```text
//! chain.durable()                epoch 9    on disk (after step 1)
//! chain.in_force                 epoch 8    used for new requests (after step 3)
//! chain.installation.installed   epoch 7    no operation from before it is still running (after step 4)
//! ```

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
const LAST_REPLIES_WAIT: Duration = Duration::from_secs(1);

/// How far this node has come in installing the latest topology.
#[derive(Default)]
pub(super) struct Installation {
    /// Whether step 2 is under way.
    is_preparing: bool,
    /// Whether this node has logged that it waits for the catalogue.
    has_logged_wait: bool,
    /// When step 2 may be tried again after a failed write.
    next_attempt: Duration,
    /// During step 4: the epoch that is being installed, and the writes that it waits for.
    earlier: Option<(Epoch, EarlierWrites)>,
    /// The epoch of the installed topology.
    pub(super) installed: Epoch,
}

impl Member {
    /// Begins to install the latest durable topology, unless step 2 is under way already. Must be called often.
    pub(super) fn install_topology(&mut self) {
        let now = self.now();
        let newer = self.newer_durable_topology();

        if !self.serving && !self.may_begin_to_serve(now) {
            if let Some(newer) = newer {
                self.follow_without_serving(newer);
            }
            return;
        }

        let topology = match newer {
            Some(newer) => newer,
            // A process begins to serve by installing a topology, even if it has had that one from its start.
            None if !self.serving => self.chain.in_force.clone(),
            None => return,
        };

        let installation = &mut self.chain.installation;
        if !installation.is_preparing && now >= installation.next_attempt {
            installation.is_preparing = true;
            self.prepare(topology);
        }
    }

    /// The topology on disk, if it is newer than the one in force.
    fn newer_durable_topology(&self) -> Option<Arc<Topology>> {
        let durable = self.chain.durable()?;
        if durable.epoch() > self.chain.in_force.epoch() { Some(Arc::new(durable.clone())) } else { None }
    }

    /// Whether this starting node has learnt the cluster's topology, catalogue and time, or has waited long enough.
    fn may_begin_to_serve(&mut self, now: Duration) -> bool {
        let has_topology = self.chain.has_waited_for_topology(self.task.this.id, now);
        let has_catalogue =
            self.catalogue.as_ref().is_none_or(|catalogue| self.chain.has_waited_for_catalogue(catalogue, now));
        // A starting node may want to compare its clock with those of the other members first.
        let has_time = !self.seeks_time() || self.chain.has_waited_for_responses(now);
        if !(has_topology && has_catalogue && has_time) {
            return false;
        }

        // A node that has just joined has no catalogue to fall back on, so it waits without a time limit (G27).
        if self.lacks_catalogue() {
            if !self.chain.installation.has_logged_wait {
                self.chain.installation.has_logged_wait = true;
                tracing::info!(
                    "waiting for the buckets and tokens: this new node needs a response from a member that has them"
                );
            }
            return false;
        }
        true
    }

    /// Sets `in_force` without taking steps 2 to 4. A node that does not serve yet only needs the topology to know the
    /// members.
    fn follow_without_serving(&mut self, topology: Arc<Topology>) {
        let before = std::mem::replace(&mut self.chain.in_force, topology);
        self.announce_topology();
        self.note_changes(&before);
        self.forget_departed(&before);
    }

    /// Step 2: waits in the background until the old rows are removed.
    fn prepare(&self, topology: Arc<Topology>) {
        let transfers = self.task.transfers.clone();
        let events = self.task.events.clone();
        // Which rows are leftovers depends on their bucket's N. A node that moves up from the fourth replica slot to
        // the third has valid rows of buckets with N = 5, but any rows of those with N = 3 are leftovers. The topology
        // has the N only of buckets whose N was changed. `n_min` is the smallest N of all others, which tells whether
        // any of them can have leftovers.
        let n_min = self.task.buckets.never_resized().pop_first().unwrap_or(topology.n());

        rondo_host::spawn(async move {
            transfers.prepare(&topology, n_min).await;
            // Sending fails only when the process ends.
            let _ = events.send(MembershipEvent::ForMember(Box::new(move |member| member.on_prepared(topology))));
        });
    }

    /// Ends step 2 by recording it on disk, and goes on to step 3.
    fn on_prepared(&mut self, topology: Arc<Topology>) {
        let epoch = topology.epoch();
        // The first closure runs on the file thread, and the second afterwards on this task.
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

    /// Step 3: makes the rest of the node use the topology, and tells the other members that it does.
    fn put_topology_in_force(&mut self, topology: Arc<Topology>) {
        self.task.buckets.follow_topology(&topology, &self.task.store);
        self.task.store.follow_cluster_version(topology.cluster_version());
        let before = std::mem::replace(&mut self.chain.in_force, topology);
        // After a recovery, this lets the node propose topologies again without a pause.
        self.chain.note_replaced(&before);
        self.announce_topology();

        // `note_changes` and `note_first_topology` only write to the log and the event history.
        let is_first = !self.serving;
        self.note_changes(&before);
        if is_first {
            self.note_first_topology();
        }
        // This notices whether the topology asks this node to leave.
        self.note_own_role(&before);

        self.serving = true;
        // Gossip announces that this node now serves, with its storage instance and the number of its start.
        if is_first && let Some(start) = &self.start {
            self.gossip.begin(start.instance.0, start.counter);
        }

        // From here on, coordinators get a view with the new topology.
        self.refresh_view();
        self.publish();
        self.forget_departed(&before);
        self.raise_fences();

        // A later topology may have become durable in the meantime.
        self.install_topology();
    }

    /// Frees what this node keeps about the members of `before` that are not in the topology in force.
    fn forget_departed(&self, before: &Topology) {
        for member in before.members() {
            let node = member.id;
            if self.chain.in_force.member(node).is_some() {
                continue;
            }

            if mutant("forgets leavers at once") {
                self.task.network.forget(node);
                continue;
            }

            // A member that has left in an orderly way may still reply to requests, so its connections stay open
            // briefly.
            if member.role == Role::Leaving {
                let network = self.task.network.clone();
                rondo_host::spawn(async move {
                    tokio::time::sleep(LAST_REPLIES_WAIT).await;
                    network.forget(node);
                });
            } else {
                self.task.network.forget(node);
            }
        }
    }

    /// Tells gossip and the connections to other nodes which topology this node uses.
    pub(super) fn announce_topology(&mut self) {
        let topology = &self.chain.in_force;
        tracing::debug!(epoch = topology.epoch().0, "a topology is in force");

        let members = topology.members().iter().filter(|member| member.role != Role::Lost);
        let zones = members.map(|member| (member.id, member.zone.clone())).collect();
        self.gossip.set_topology(topology.position(), zones);
        self.task.network.set_topology(topology);
        self.publish();
    }

    /// Makes the store reject operations that were planned for other replicas than the topology in force names, and
    /// begins step 4.
    fn raise_fences(&mut self) {
        let topology = &self.chain.in_force;
        let this = self.task.this.id;
        // The store's bookkeeping for reaping needs this node's replica slot in each partition.
        self.task.store.stability().follow_places(topology.places_of(this));

        // A partition's *fence* tells the store which epochs it may still accept. `earlier` stands for the operations
        // that it has accepted so far.
        let partitions = (0..topology.current().partitions().get()).map(PartitionId);
        let fences = partitions.map(|partition| (partition, Fence::of(topology, partition, this)));
        let earlier = self.task.store.partitions().raise_fences(topology.epoch(), fences);
        let earlier = earlier.expect("invariant: a node installs topologies only after its store has begun");

        self.chain.installation.earlier = Some((topology.epoch(), earlier));
        self.tick_installation();
    }

    /// Ends step 4 once all operations that were accepted under older topologies have finished. Must be called often.
    pub(super) fn tick_installation(&mut self) {
        let installation = &mut self.chain.installation;
        let Some((epoch, earlier)) = installation.earlier else { return };
        if !self.task.store.are_done(earlier) {
            return;
        }

        installation.earlier = None;
        installation.installed = epoch;
        self.publish();
        self.task.transfers.wake();
    }
}
