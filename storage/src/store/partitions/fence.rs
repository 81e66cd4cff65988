//! Fences make this node reject operations that were planned for the wrong replicas of a partition (S5).
//!
//! A coordinator plans a request with one topology, and each of the request's operations carries that topology's epoch.
//! A partition's [`Fence`] is the range of epochs that this node accepts. Say the partition's replicas last changed in
//! epoch 8, and this node knows the topology of epoch 10:
//!
//! | planned in epoch | this node serves the partition's reads | it does not |
//! |---|---|---|
//! | 7 or lower | rejected | rejected |
//! | 8 to 10 | accepted | accepted |
//! | 11 or higher | accepted | writes are rejected |
//!
//! In the first row, the coordinator is out of date, and asks the wrong replicas. In the last, this node is out of
//! date: it is becoming a replica, but does not know yet. It may still be removing rows from an earlier time as a
//! replica, and would remove the new write with them.
//!
//! To *install* a topology is to raise the fences, and then to wait for the writes that are *in flight*. A write is in
//! flight from before it reads its row until the engine has stored or failed it.
//!
//! A write is compared with the fence *after* it is counted as in flight, and a read *after* it has its value. The
//! opposite order would allow this:
//!
//! 1. An operation passes the fence, and its thread pauses.
//! 2. The fence is raised. The partition is copied to its new replica, and removed here.
//! 3. The thread continues. A write is acknowledged although no replica keeps it, or a read reports a key as missing.
//!
//! Operations without a plan, such as background work, carry [`Epoch::ANY`], the highest possible epoch, and pass every
//! fence.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::{Epoch, NodeId, PartitionCount, PartitionId, Token, Topology};
use rondo_simulation::mutant;

use crate::Key;
use crate::store::rows::in_flight::EarlierWrites;
use crate::store::{Partitions, StoreCore, StoreError};

/// The pause before [`Partitions::install`] checks the writes again. Most writes take longer than this, because
/// they wait for an fsync.
const INSTALL_PAUSE: Duration = Duration::from_millis(1);

/// The epochs for which this node accepts operations on a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fence {
    /// The lowest epoch that reads and writes may have been planned with.
    pub from: Epoch,
    /// The highest epoch that writes may have been planned with. `Epoch::ANY` means no limit.
    pub upto: Epoch,
}

impl Fence {
    /// Accepts only operations without a plan.
    const CLOSED: Self = Self { from: Epoch::ANY, upto: Epoch::ANY };

    /// The fence of a node that has installed this topology.
    ///
    /// A partition has one fence for all buckets. It is computed for the greatest N of any bucket, `topology.n()`.
    pub fn of(topology: &Topology, partition: PartitionId, node: NodeId) -> Self {
        let placement = topology.placement(partition, topology.n());

        // `read_set` has the replicas that serve the partition's reads. Any other node rejects writes from epochs that
        // it has not installed: it may still be removing its old rows of the partition, and would remove them too.
        let upto = if placement.read_set().contains(&node) { Epoch::ANY } else { topology.epoch() };
        // `since` is the epoch that last changed which nodes serve the partition.
        Self { from: placement.since, upto }
    }
}

/// The fences of all partitions. Operations only read them, without a lock.
#[derive(Debug)]
pub(in crate::store) struct Fences {
    partitions: PartitionCount,
    fences: Box<[StoredFence]>,
    /// The highest epoch passed to `raise`. Its lock keeps two calls from mixing their fences.
    installed: Mutex<Epoch>,
    /// A copy of `installed` that writes can read without a lock. It changes only after all fences are raised.
    raised: AtomicU64,
}

/// A [`Fence`] in atomics. The alignment keeps both epochs in one cache line.
#[derive(Debug)]
#[repr(align(16))]
struct StoredFence {
    from: AtomicU64,
    upto: AtomicU64,
}

impl StoredFence {
    fn new(Fence { from, upto }: Fence) -> Self {
        Self { from: AtomicU64::new(from.0), upto: AtomicU64::new(upto.0) }
    }

    /// Writes `from` first, and [`load`](Self::load) reads it last. So a new `upto` is never seen with an old `from`.
    ///
    /// If the fence goes from `3..=5` to `8..=10`, a concurrent operation may see `8..=5`, which accepts nothing that
    /// the old fence rejects. It never sees `3..=10`, which would accept the epochs 6 and 7 that both fences reject.
    fn store(&self, Fence { from, upto }: Fence) {
        self.from.store(from.0, Ordering::SeqCst);
        self.upto.store(upto.0, Ordering::SeqCst);
    }

    fn load(&self) -> Fence {
        let upto = Epoch(self.upto.load(Ordering::SeqCst));
        Fence { from: Epoch(self.from.load(Ordering::SeqCst)), upto }
    }
}

impl Fences {
    /// Creates closed fences, when the store begins to serve. After a restart the store does not know which topology it
    /// had installed, so from then until the first installation it accepts no planned operation.
    pub(in crate::store) fn new(partitions: PartitionCount) -> Self {
        let fences = (0..partitions.get()).map(|_| StoredFence::new(Fence::CLOSED)).collect();
        Self { partitions, fences, installed: Mutex::new(Epoch(0)), raised: AtomicU64::new(0) }
    }

    /// Raises the fences. It does nothing if a later topology is installed, whose fences are at least as high.
    fn raise(&self, epoch: Epoch, fences: impl IntoIterator<Item = (PartitionId, Fence)>) {
        let mut installed = self.installed.lock();
        if epoch < *installed {
            return;
        }

        *installed = epoch;
        for (partition, fence) in fences {
            self.fences[usize::from(partition.0)].store(fence);
        }
        self.raised.store(epoch.0, Ordering::SeqCst);
    }

    fn accept_read(&self, token: Token, planned: Epoch) -> bool {
        if mutant("serves old readers") {
            return true;
        }

        self.of(token).load().from <= planned
    }

    fn accept_write(&self, token: Token, planned: Epoch) -> bool {
        let Fence { from, upto } = self.of(token).load();
        planned == Epoch::ANY || (from <= planned && planned <= upto)
    }

    fn of(&self, token: Token) -> &StoredFence {
        &self.fences[usize::from(self.partitions.partition_of(token).0)]
    }
}

impl Partitions<'_> {
    /// Installs a topology: raises the fences of its partitions, then waits until every write that had begun before is
    /// done (S5). Waits as long as the disk does, so call it on a thread that may block. Several calls at once are
    /// allowed, in any order of their epochs.
    ///
    /// # Errors
    /// [`StoreError::NotBegun`]: call it again after [`begin`](crate::store::Store::begin).
    pub fn install(
        &self,
        epoch: Epoch,
        fences: impl IntoIterator<Item = (PartitionId, Fence)>,
    ) -> Result<(), StoreError> {
        let earlier = self.raise_fences(epoch, fences)?;
        while !self.core.writes.in_flight.are_done(earlier) {
            std::thread::sleep(INSTALL_PAUSE);
        }
        Ok(())
    }

    /// The first half of [`install`](Self::install), which never waits. The topology is installed once the returned
    /// writes [are done](crate::store::Store::are_done).
    pub fn raise_fences(
        &self,
        epoch: Epoch,
        fences: impl IntoIterator<Item = (PartitionId, Fence)>,
    ) -> Result<EarlierWrites, StoreError> {
        self.core.serving()?.fences.raise(epoch, fences);
        Ok(self.core.writes.in_flight.earlier())
    }
}

impl StoreCore {
    /// Returns true if the fence accepts a read that was planned with this epoch. Call it after the value was read.
    pub(in crate::store) fn accepts_read(&self, token: Token, planned: Epoch) -> bool {
        // `serving` is unset while the node starts, until `Store::begin` creates the closed fences. Without fences,
        // this check and the two below reject nothing.
        self.serving.get().is_none_or(|serving| serving.fences.accept_read(token, planned))
    }

    /// Returns true if the fence accepts a write that was planned with this epoch. Call it after the write was
    /// counted as in flight.
    pub(in crate::store) fn accepts_write(&self, token: Token, planned: Epoch) -> bool {
        self.serving.get().is_none_or(|serving| serving.fences.accept_write(token, planned))
    }

    /// Like [`accepts_write`](Self::accepts_write), but also considers the N of the key's bucket.
    pub(in crate::store) fn accepts_write_of(&self, key: &Key, planned: Epoch) -> bool {
        let Some(serving) = self.serving.get() else { return true };
        let fences = &serving.fences;

        // The fence alone is too lenient in one rare case, because it is computed for the greatest N:
        //
        // 1. This node is the third replica of a partition, so its fence accepts future epochs.
        // 2. A bucket has N=2. This node is no replica of it, and may be removing its old rows.
        // 3. A future epoch raises the bucket's N to 3, and a write of that epoch arrives. It would be removed too.
        //
        // So a write from a future epoch is rejected unless this node is already a replica of its bucket.
        let has_installed_plan = planned == Epoch::ANY || planned.0 <= fences.raised.load(Ordering::SeqCst);
        // `owns` tells whether this node is a replica of the bucket's keys in the partition.
        if !has_installed_plan && !serving.stable.owns(fences.partitions.partition_of(key.token()), key.bucket()) {
            return false;
        }

        self.accepts_write(key.token(), planned)
    }

    /// Returns `read`, unless the partition has moved since the read was planned. Taking the result as an argument
    /// ensures that the fence is checked after the value was read.
    pub(in crate::store) fn unless_moved<T>(&self, key: &Key, planned: Epoch, read: T) -> Result<T, StoreError> {
        if self.accepts_read(key.token(), planned) { Ok(read) } else { Err(StoreError::Moved) }
    }
}

#[cfg(test)]
mod tests {
    use rondo_ring::topology::{Change, PartitionCopied, Role, TopologyFacts};
    use rondo_ring::{ReplicationFactor, TopologyMember};

    use super::*;

    const Q: u16 = 16;

    fn member(id: u128) -> TopologyMember {
        TopologyMember { id: NodeId(id), name: format!("n{id}"), zone: "z".into(), weight: 1, role: Role::Normal }
    }

    /// All topologies while a fifth node joins a cluster with N = 3.
    fn join() -> Vec<Topology> {
        let (q, n) = (PartitionCount::new(Q).unwrap(), ReplicationFactor::new(3).unwrap());
        let bootstrapped = Topology::bootstrap((1..5).map(member).collect(), q, n).unwrap();
        let next = |now: &Topology| {
            let copied = |partition| {
                let since = now.placement(partition, n).since;
                now.handovers(partition).into_iter().map(move |h| PartitionCopied {
                    receiver: h.receiver,
                    partition,
                    since,
                })
            };
            now.advance(&TopologyFacts {
                changes: vec![Change::Join(member(5))],
                installed: now.members().iter().map(|member| (member.id, now.epoch())).collect(),
                complete: (0..Q).map(PartitionId).flat_map(copied).collect(),
                ..TopologyFacts::default()
            })
        };
        std::iter::successors(Some(bootstrapped), next).take(100).collect()
    }

    fn all_of(topology: &Topology, node: NodeId) -> impl Iterator<Item = (PartitionId, Fence)> {
        (0..Q).map(PartitionId).map(move |partition| (partition, Fence::of(topology, partition, node)))
    }

    #[test]
    fn fences_accept_what_the_placement_accepts() {
        let topologies = join();
        assert!((4..100).contains(&topologies.len()), "the join has several steps and ends");
        for node in (1..6).map(NodeId) {
            let fences = Fences::new(PartitionCount::new(Q).unwrap());
            for topology in &topologies {
                fences.raise(topology.epoch(), all_of(topology, node));
                for (partition, planned) in (0..Q).flat_map(|p| (0..20).map(move |e| (PartitionId(p), Epoch(e)))) {
                    let (token, _) = fences.partitions.tokens(partition);
                    let placement = topology.placement(partition, topology.n());
                    assert_eq!(fences.accept_read(token, planned), placement.accepts_read(planned));
                    assert_eq!(fences.accept_write(token, planned), placement.accepts_write(node, planned));
                    assert!(fences.accept_read(token, Epoch::ANY) && fences.accept_write(token, Epoch::ANY));
                }
            }
        }
    }

    #[test]
    fn a_late_installation_lowers_no_fence() {
        let fences = Fences::new(PartitionCount::new(2).unwrap());
        let fence = |from| [(PartitionId(0), Fence { from: Epoch(from), upto: Epoch::ANY })];
        let accepts = |planned| fences.accept_read(Token(0), Epoch(planned));
        assert!(!accepts(u64::MAX - 1), "nothing is installed yet");
        fences.raise(Epoch(7), fence(7));
        fences.raise(Epoch(5), fence(5));
        assert!(!accepts(6) && accepts(7));
        fences.raise(Epoch(8), fence(7));
        assert!(accepts(7), "a topology that does not move the partition leaves its fence");
        assert!(!fences.accept_write(Token(u64::MAX), Epoch(8)), "the other partition is still closed");
    }
}
