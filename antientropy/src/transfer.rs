//! What a node copies and removes while partitions change hands (`docs/internals/ring.md`).
//!
//! - A **receiver** becomes a replica. It copies the partition from its sources, and reports that the copy is complete.
//! - A node that **leaves** a partition is no replica any more. A replica merges what it lacks of the rows there. Then they
//!   are removed.
//! - A node **sheds** the buckets that it owns no longer, in a partition that it keeps. The remaining replicas have copied their rows.
//!
//! [`Transfers`] decides what is due. An [`Exchange`] moves the rows of one partition between two nodes.
//!
//! # Leftovers
//! A receiver may have rows of an earlier time, which have missed deletes. It removes them **before** it installs the
//! topology that makes it a receiver ([`Transfers::may_install`]). From then on it acknowledges writes, and must keep
//! them: its copy can pass the place of such a write before the source has it.
//!
//! # Restarts
//! Only the rows are durable, and the installed topology, which every node keeps anyway. A restart at any moment is
//! harmless:
//! - A copy begins again with a comparison of the trees. Rows that are here already are not sent again. A copy was on
//!   disk before it was reported as complete.
//! - A node that starts with an installed topology has removed its leftovers before, so it does not remove anything that
//!   it has acknowledged since.
//! - Sources and replicas keep no state.
//! - A removal that was interrupted leaves rows. They are found, compared and removed like all others.

mod copying;
mod exchange;
mod leaving;
mod leftover;
pub(crate) mod pass;
mod progress;
mod receiving;
mod shedding;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::{Copied, ForeignBuckets, Role};
use rondo_ring::view::Distances;
use rondo_ring::{Epoch, NodeId, PartitionId, Phase, ReplicationFactor, Topology, View};
use rondo_storage::store::Store;

use exchange::Outcome;
pub use exchange::{Action, Event, Exchange};
use leftover::{Leftover, Stage};
use progress::Arrived;
pub use progress::{Obstacle, PartitionProgress, Progress};
use receiving::{Receiving, Rest};
use shedding::Shedding;

/// Maximum number of partitions that a node copies at a time.
const COPYING_MAX: usize = 8;
/// The same for far sources, where each question takes a round trip. Their pages are a quarter as large.
const FAR_COPYING_MAX: usize = 32;
/// Maximum number of partitions that a node leaves at a time.
const LEAVING_MAX: usize = 2;

/// How long partitions are left alone at most, because other nodes still copy from this one.
const POSTPONE_MAX: Duration = Duration::from_secs(60);

/// What the driver must do next.
#[derive(Debug)]
pub enum Step {
    /// Remove all rows of this partition, durably, and go on as another storage instance: later dots must not cover what
    /// is removed. Repeat it after an error. [`Transfers::on_removed`] must follow.
    Remove(PartitionId),
    /// Like [`Remove`](Self::Remove), for the rows of these buckets only.
    Shed(PartitionId, ForeignBuckets),
    /// Distrust these partitions durably, because sources were skipped. Repeat it after an error. [`Transfers::on_distrusted`] must
    /// follow.
    Distrust(Vec<(PartitionId, Epoch)>),
    /// Run this exchange until it ends. [`Transfers::on_step`] must follow each of its steps.
    Run(Box<Exchange>),
}

/// What the next topology demands.
#[derive(Debug, Default)]
struct Preparation {
    epoch: Option<Epoch>,
    /// The partitions that this node will own or receive. Nothing else may remove their rows.
    partitions: BTreeSet<PartitionId>,
    /// Those that may still have leftovers: of these buckets, or of all.
    left: BTreeMap<PartitionId, Option<ForeignBuckets>>,
}

/// The state machine of all transfers of one node.
#[derive(Debug)]
pub struct Transfers {
    this: NodeId,
    installed: Epoch,
    /// The last topology for which leftovers were removed. This node may have acknowledged writes under it, although it is
    /// not installed yet.
    prepared: Epoch,
    /// The topology for which `receiving` was computed.
    planned: Epoch,
    receiving: BTreeMap<PartitionId, Receiving>,
    /// The number of partitions that this node will receive later.
    waiting: usize,
    leaving: BTreeMap<PartitionId, Leftover>,
    /// Whether `leaving` has every partition with leftovers. At the start some are not known yet.
    leftovers_are_known: bool,
    /// Whether `leaving` should wait, because other nodes copy from this one.
    serves_first: bool,
    /// When `leaving` waits no longer.
    postponed_until: Option<Duration>,
    /// The partitions whose rows are being removed.
    removing: BTreeSet<PartitionId>,
    preparation: Preparation,
    arrived: Arrived,
    shedding: Shedding,
    distances: Distances,
    /// That `n_min` when the last topology was prepared.
    n_min: Option<ReplicationFactor>,
}

impl Transfers {
    /// Creates the machine at the start of a process. `prepared` is the last topology for which leftovers were removed, as
    /// it was stored. `Epoch(0)` if there is none.
    pub fn new(this: NodeId, prepared: Epoch) -> Self {
        Self {
            this,
            installed: Epoch(0),
            prepared,
            planned: Epoch(0),
            receiving: BTreeMap::new(),
            waiting: 0,
            leaving: BTreeMap::new(),
            leftovers_are_known: false,
            serves_first: false,
            postponed_until: None,
            removing: BTreeSet::new(),
            preparation: Preparation::default(),
            arrived: Arrived::default(),
            shedding: Shedding::default(),
            distances: Distances::new(),
            n_min: None,
        }
    }

    /// Returns whether this node may install a topology, durably and in memory (A7). If not, [`next`](Self::next)
    /// returns what it has to remove before, and the driver asks again after that. `n_min` is the smallest N of
    /// the buckets that were never resized.
    pub fn may_install(&mut self, topology: &Topology, n_min: ReplicationFactor) -> bool {
        if self.preparation.epoch != Some(topology.epoch()) {
            self.prepare(topology, n_min);
        }
        let may_install = self.preparation.left.is_empty() && self.removing.is_disjoint(&self.preparation.partitions);
        if may_install {
            self.prepared = self.prepared.max(topology.epoch());
        }
        may_install
    }

    /// Whether this node has ever got ready for a topology, also in an earlier process.
    pub fn has_prepared(&self) -> bool {
        self.prepared > Epoch(0)
    }

    fn prepare(&mut self, topology: &Topology, n_min: ReplicationFactor) {
        let will_own = |p: &PartitionId| topology.placement(*p, topology.n()).takes_writes(self.this);
        let will_own: BTreeSet<PartitionId> = partitions(topology).filter(will_own).collect();
        let left = will_own.iter().filter_map(|&p| Some((p, self.leftovers(topology, p, n_min)?))).collect();
        self.leaving.retain(|partition, _| !will_own.contains(partition));
        self.n_min = Some(n_min);
        self.preparation = Preparation { epoch: Some(topology.epoch()), partitions: will_own, left };
    }

    /// What must go before a partition is copied to this node: the buckets that it does not own yet, or all of them.
    fn leftovers(
        &self,
        topology: &Topology,
        partition: PartitionId,
        n_min: ReplicationFactor,
    ) -> Option<Option<ForeignBuckets>> {
        let is_new = topology.placement(partition, topology.n()).since > self.prepared;
        if !is_new || !topology.gains_buckets(partition, self.this) {
            return None;
        }
        match topology.place_of(partition, self.this) {
            Some(_) => topology.foreign_buckets(partition, self.this, n_min).map(Some),
            None => Some(None),
        }
    }

    /// Takes the installed topology: its fences are raised, and everything that was accepted before is done. Call this
    /// after each installation, and about once a second. `n_max` is the largest N of any bucket.
    pub fn update(&mut self, store: &Store, view: &View, n_max: ReplicationFactor) {
        let topology = view.topology();
        self.installed = topology.epoch();
        self.distances.clone_from(view.distances());
        if self.preparation.epoch <= Some(self.installed) {
            self.preparation = Preparation::default();
        }
        if std::mem::replace(&mut self.planned, self.installed) != self.installed {
            self.plan_copies(topology);
        }
        self.receiving.values_mut().for_each(|receiving| receiving.skip_absent(view));
        self.shedding.follow(store, topology, self.this, self.n_min.unwrap_or(n_max));
        self.find_leftovers(store, view, n_max);
        // A removal reads all rows again, and causes merges of tables. That slows down the copies. A member that leaves is in a
        // hurry with both.
        let stays = topology.member(self.this).is_some_and(|member| member.role == Role::Normal);
        self.serves_first =
            !self.leaving.is_empty() && stays && is_source(topology, self.this) && has_room_to_spare(store);
        self.postponed_until = self.postponed_until.filter(|_| !self.leaving.is_empty());
    }

    fn plan_copies(&mut self, topology: &Topology) {
        let before = std::mem::take(&mut self.receiving);
        for partition in partitions(topology).filter(|_| topology.next().is_some()) {
            let placement = topology.placement(partition, topology.n());
            if placement.phase == Phase::Filling {
                let handover = topology.handovers(partition).into_iter().find(|h| h.receiver == self.this);
                let receiving = handover.map(|mut handover| {
                    handover.sources.sort_by_key(|source| self.distances.get(source));
                    Receiving::new(
                        placement.since,
                        handover.sources.to_vec(),
                        topology.later_sources(partition, &handover),
                    )
                });
                self.receiving.extend(receiving.map(|receiving| (partition, receiving)));
            }
        }
        for (partition, earlier) in before {
            match self.receiving.get_mut(&partition) {
                Some(receiving) if receiving.continues(&earlier) => *receiving = earlier,
                _ => self.arrived.partitions += earlier.share(),
            }
        }
        self.waiting = partitions(topology).filter(|p| self.receives_later(topology, *p)).count();
        if self.receiving.is_empty() && self.waiting == 0 {
            self.arrived = Arrived::default();
        }
    }

    fn receives_later(&self, topology: &Topology, partition: PartitionId) -> bool {
        let owns = |replicas: &[NodeId]| replicas.contains(&self.this);
        let is_new = owns(topology.goal().replicas(partition)) && !owns(topology.current().replicas(partition));
        let is_resized = || {
            topology.is_resize_pending(partition)
                && topology.handovers(partition).iter().any(|h| h.receiver == self.this)
        };
        topology.placement(partition, topology.n()).phase == Phase::Old && (is_new || is_resized())
    }

    fn find_leftovers(&mut self, store: &Store, view: &View, n_max: ReplicationFactor) {
        let topology = view.topology();
        // A bucket with more replicas than the table has keys on nodes that the table does not name.
        let names_all_replicas = n_max <= topology.n().min(topology.current().n());
        let mut before = std::mem::take(&mut self.leaving);
        self.leftovers_are_known = names_all_replicas;
        for partition in partitions(topology).filter(|_| names_all_replicas) {
            let placement = topology.placement(partition, topology.n());
            let is_known = self.removing.contains(&partition) || self.preparation.partitions.contains(&partition);
            let is_replica = placement.takes_writes(self.this);
            let digest = store.merkle().root(partition);
            self.leftovers_are_known &= is_replica || digest.is_some();
            if !is_replica && !is_known && digest.is_some_and(|root| root != 0) {
                let mut leaving = before.remove(&partition).unwrap_or_else(|| Leftover::new(placement.since));
                leaving.follow(view, &placement);
                self.leaving.insert(partition, leaving);
            }
        }
    }

    /// Returns what to do next. `None`: wait until something has ended, or until the next [`update`](Self::update).
    pub fn next(&mut self, now: Duration) -> Option<Step> {
        self.next_leftover()
            .or_else(|| self.next_distrust())
            .or_else(|| self.next_copy())
            .or_else(|| self.next_leaving(now))
            .or_else(|| self.next_shedding(now))
    }

    /// Sheds one partition at a time, and none while another topology is on its way: this node may own more in it.
    fn next_shedding(&mut self, now: Duration) -> Option<Step> {
        if !self.removing.is_empty() || self.preparation.epoch.is_some() {
            return None;
        }
        let (partition, buckets) = self.shedding.next(now)?;
        self.removing.insert(partition);
        Some(Step::Shed(partition, buckets))
    }

    fn next_leftover(&mut self) -> Option<Step> {
        let (&partition, buckets) = self.preparation.left.iter().find(|(p, _)| !self.removing.contains(p))?;
        self.removing.insert(partition);
        Some(buckets.clone().map_or(Step::Remove(partition), |buckets| Step::Shed(partition, buckets)))
    }

    fn next_distrust(&mut self) -> Option<Step> {
        let skipped = self.receiving.iter_mut().filter(|(_, receiving)| receiving.rest == Rest::Skipped);
        let begin = |(partition, receiving): (&PartitionId, &mut Receiving)| {
            receiving.rest = Rest::Distrusting;
            (*partition, receiving.since)
        };
        Some(Vec::from_iter(skipped.map(begin))).filter(|copies| !copies.is_empty()).map(Step::Distrust)
    }

    /// Notes that the partitions of a [`Step::Distrust`] are distrusted.
    pub fn on_distrusted(&mut self, copies: &[(PartitionId, Epoch)]) {
        let due = self.receiving.iter_mut().filter(|(_, receiving)| receiving.rest == Rest::Distrusting);
        due.filter(|(partition, it)| copies.contains(&(**partition, it.since)))
            .for_each(|(_, it)| it.rest = Rest::LeftToRefill);
    }

    fn next_copy(&mut self) -> Option<Step> {
        let weight = |partition| if self.comes_from_afar(partition) { 1 } else { FAR_COPYING_MAX / COPYING_MAX };
        if self.running().map(|(partition, _)| weight(*partition)).sum::<usize>() >= FAR_COPYING_MAX {
            return None;
        }
        let mut idle = self.receiving.iter_mut().filter(|(_, receiving)| receiving.exchange.is_none());
        let (partition, receiving, source) = idle.find_map(|(p, r)| r.source().map(|source| (*p, r, source)))?;
        receiving.exchange = Some(Outcome::Running);
        let is_last = receiving.done + 1 == receiving.sources.len();
        Some(Step::Run(Box::new(Exchange::copy(partition, source, receiving.since, is_last))))
    }

    /// The partitions of which more rows will arrive, in ascending order.
    fn running(&self) -> impl Iterator<Item = (&PartitionId, &Receiving)> {
        self.receiving.iter().filter(|(_, receiving)| receiving.exchange == Some(Outcome::Running))
    }

    /// Whether the rows of this partition should be merged now. Partitions take turns, so that the engine gets the rows in
    /// the order of their keys, and need not sort them. The others fetch their first pages meanwhile.
    ///
    /// Those from far sources take no turns, or a node would copy one page in a round trip.
    pub fn has_turn(&self, partition: PartitionId) -> bool {
        let mut earlier = self.running().filter(|(other, _)| **other < partition && !self.comes_from_afar(**other));
        self.comes_from_afar(partition) || !earlier.any(|(_, receiving)| receiving.obstacle.is_none())
    }

    fn comes_from_afar(&self, partition: PartitionId) -> bool {
        self.receiving.get(&partition).and_then(Receiving::source).is_some_and(|it| self.distances.contains_key(&it))
    }

    /// Whether this node still copies the partition as it began to in the topology `since`. If not, rows that have waited for
    /// their turn must not be merged: they may have been deleted meanwhile (A7).
    pub fn receives(&self, partition: PartitionId, since: Epoch) -> bool {
        self.receiving.get(&partition).is_some_and(|receiving| receiving.since == since)
    }

    /// Whether more rows are about to arrive. One [`Action::Sync`] after them is cheaper than one before and one after.
    pub fn expects_rows(&self) -> bool {
        let is_next = |receiving: &Receiving| receiving.exchange.is_none() && receiving.source().is_some();
        self.running().any(|(_, receiving)| receiving.obstacle.is_none()) || self.receiving.values().any(is_next)
    }

    fn next_leaving(&mut self, now: Duration) -> Option<Step> {
        let in_stage = |stage| self.leaving.iter().filter(move |(_, leaving)| leaving.stage == stage);
        if let Some((&partition, _)) = in_stage(Stage::Compared).next() {
            self.leaving.remove(&partition);
            self.removing.insert(partition);
            return Some(Step::Remove(partition));
        }
        let is_postponed = self.serves_first && now < *self.postponed_until.get_or_insert(now + POSTPONE_MAX);
        if is_postponed || in_stage(Stage::Comparing).count() + self.removing.len() >= LEAVING_MAX {
            return None;
        }
        let mut due = self.leaving.iter_mut().filter(|(_, l)| matches!(l.stage, Stage::Due(at) if at <= now));
        let (partition, leaving, replica) = due.find_map(|(p, l)| l.replica().map(|replica| (*p, l, replica)))?;
        leaving.stage = Stage::Comparing;
        Some(Step::Run(Box::new(Exchange::leave(partition, replica, leaving.since))))
    }

    /// Whether the next topology waits for the removal of this partition's rows. That removal must not be throttled.
    pub fn holds_up_installation(&self, partition: PartitionId) -> bool {
        self.preparation.partitions.contains(&partition)
    }

    /// Notes that all rows of a partition are removed.
    pub fn on_removed(&mut self, partition: PartitionId) {
        self.removing.remove(&partition);
        if !self.shedding.on_removed(partition) {
            self.preparation.left.remove(&partition);
        }
    }

    /// Notes how an exchange stands after a step.
    pub fn on_step(&mut self, exchange: &mut Exchange, now: Duration) {
        if exchange.is_copy() {
            self.on_copied(exchange, now);
        } else if let Some(leaving) = self.leaving.get_mut(&exchange.partition) {
            leaving.on_step(exchange, now);
        }
    }

    fn on_copied(&mut self, exchange: &mut Exchange, now: Duration) {
        let bytes = exchange.take_bytes();
        self.arrived.add(bytes, now);
        let receiving = self.receiving.get_mut(&exchange.partition);
        // The exchange may be with a source that was lost since.
        let is_it =
            |receiving: &&mut Receiving| receiving.since == exchange.since && receiving.source() == Some(exchange.peer);
        let Some(receiving) = receiving.filter(is_it) else { return };
        (receiving.share, receiving.obstacle) = (exchange.share, exchange.obstacle);
        receiving.bytes += bytes;
        receiving.unmerged_bytes = exchange.unmerged_bytes();
        receiving.exchange = Some(exchange.outcome);
        // A copy fails only if the partition has moved on. It is not repeated.
        if exchange.outcome == Outcome::Succeeded {
            receiving.done += 1;
            (receiving.exchange, receiving.share) = (None, 0.0);
        }
    }

    /// The complete copies, for the voters. Report them until the topology has moved on. A partition that has lost rows
    /// since is left out until it is refilled.
    pub fn copied(&self, store: &Store) -> Vec<Copied> {
        let (untrusted, partly) = (store.recovery().untrusted(), store.recovery().partly_trusted());
        let n_trusted = |p: &PartitionId| if untrusted.contains(p) { partly.get(p).map_or(0, |n| *n) } else { u8::MAX };
        let complete = self.receiving.iter().filter(|(p, receiving)| receiving.is_complete(n_trusted(p)));
        complete.map(|(&partition, r)| Copied { receiver: self.this, partition, since: r.since }).collect()
    }

    /// The resize whose rows this node has removed, for the voters.
    pub fn shed(&self) -> Option<Epoch> {
        self.shedding.done()
    }

    /// Whether this node has nothing left of partitions that it does not own in the installed topology `epoch`.
    pub fn has_left(&self, epoch: Epoch) -> bool {
        self.installed >= epoch && self.leftovers_are_known && self.leaving.is_empty() && self.removing.is_empty()
    }

    /// What the store has taken of the partitions that are being copied, since this process started.
    pub fn merged_bytes(&self) -> u64 {
        self.receiving.values().map(|receiving| receiving.bytes.saturating_sub(receiving.unmerged_bytes)).sum()
    }

    /// The progress, for operators.
    pub fn progress(&self, now: Duration) -> Progress {
        let (begun, later): (Vec<_>, Vec<_>) = self.receiving.iter().partition(|(_, receiving)| receiving.has_begun());
        let mut progress = Progress {
            receiving: begun.into_iter().map(|(partition, receiving)| receiving.progress(*partition)).collect(),
            waiting: self.waiting + later.len(),
            leaving: self.leaving.iter().map(|(partition, leaving)| leaving.progress(*partition)).collect(),
            ..Progress::default()
        };
        progress.leaving.extend(self.shedding.progress());
        self.arrived.estimate(&mut progress, now);
        progress
    }
}

/// Whether a receiver copies from this node.
fn is_source(topology: &Topology, node: NodeId) -> bool {
    let mut filling = partitions(topology).filter(|p| topology.placement(*p, topology.n()).phase == Phase::Filling);
    filling.any(|partition| topology.handovers(partition).iter().any(|handover| handover.sources.contains(&node)))
}

/// Whether the disk could hold the data once more.
fn has_room_to_spare(store: &Store) -> bool {
    let status = store.status();
    status.disk_available_bytes >= status.engine.table_bytes
}

fn partitions(topology: &Topology) -> impl Iterator<Item = PartitionId> + use<> {
    (0..topology.current().partitions().get()).map(PartitionId)
}
