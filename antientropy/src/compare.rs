//! What can be compared with another node, and the digests for the comparison.

use rondo_ring::{
    Epoch, FirstN, NodeId, PartitionCount, PartitionId, PartitionSet, Phase, Placement, ReplicationFactor, View,
};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;
use xxhash_rust::xxh3::Xxh3;

use crate::question::{Answer, DIGESTS_MAX, Group, packed, unpacked};

/// A pair of nodes, as one of them sees it: the partitions and keys that both should hold, and the data of this node.
pub struct Pair<'a> {
    /// The data of this node.
    pub store: &'a Store,
    /// This node's view of the layout.
    pub view: &'a View,
    /// The other node.
    pub peer: NodeId,
    /// Returns the N with which a bucket began.
    pub n: &'a (dyn Fn(&str) -> FirstN + Send + Sync),
    /// The largest N of any bucket.
    pub n_max: ReplicationFactor,
    /// A number that changes with the N of any bucket.
    pub replication: u64,
}

/// The topology, and the number that changes with the N of any bucket ([`Pair::replication`]). Nodes with the same
/// configuration agree on the replicas of every key.
pub type Configuration = (Epoch, u64);

impl std::fmt::Debug for Pair<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").field("this", &self.view.this()).field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl Pair<'_> {
    /// The partitions that the two nodes compare: those of which both may own keys. While one of them still copies a
    /// partition, it is left out, because all of it would differ ([`crate::transfer`]).
    pub fn partitions(&self) -> PartitionSet {
        let count = self.view.partitions();
        let mut set = PartitionSet::empty(count);
        let compared = |p: &PartitionId| self.shares(*p) && !self.is_being_copied(*p);
        (0..count.get()).map(PartitionId).filter(compared).for_each(|p| set.insert(p));
        set
    }

    /// A replica may copy only some buckets. A repair that overtook the copy would make their rows count as changes.
    fn is_being_copied(&self, partition: PartitionId) -> bool {
        let (placement, pair) = (self.view.placement_of(partition, self.n_max), [self.peer, self.view.this()]);
        let has_receiver = || self.view.topology().handovers(partition).iter().any(|it| pair.contains(&it.receiver));
        placement.phase == Phase::Filling
            && (has_receiver() || !pair.iter().all(|node| placement.read_set().contains(node)))
    }

    /// Whether both nodes may own keys of the partition.
    pub fn shares(&self, partition: PartitionId) -> bool {
        [self.peer, self.view.this()].into_iter().all(|node| self.takes_writes(node, partition, self.n_max))
    }

    /// Whether a node is a replica in the table, before or after a move. It may own no keys, because the table is
    /// widened before a bucket gets a greater N, and narrowed long after it has given that up.
    pub(crate) fn is_in_table(&self, node: NodeId, partition: PartitionId) -> bool {
        let topology = self.view.topology();
        let before =
            if mutant("forgets the replicas of a wider table") { topology.n() } else { topology.current().n() };
        self.takes_writes(node, partition, before.max(topology.goal().n()).max(topology.n()))
    }

    /// Whether a node is a replica for a bucket with this N. False if there is no such partition.
    fn takes_writes(&self, node: NodeId, partition: PartitionId, n: ReplicationFactor) -> bool {
        partition.0 < self.count().get()
            && (self.view.placement_of(partition, n).takes_writes(node) || mutant("copies everything"))
    }

    /// Whether both nodes own the key of this row, by the N of its bucket. False if the row key is not valid.
    pub fn shares_row(&self, row: &[u8]) -> bool {
        let this = self.view.this();
        self.placement(row).is_some_and(|replicas| replicas.takes_writes(self.peer) && replicas.takes_writes(this))
            || mutant("copies everything")
    }

    /// Whether the other node copies this row from this one in a move: it becomes a replica, or the number of replicas changes.
    pub(crate) fn hands_over_row(&self, row: &[u8]) -> bool {
        self.placement(row).is_some_and(|replicas| {
            let is_needed = replicas.may_fill_old_replicas() || !replicas.read_set().contains(&self.peer);
            is_needed && replicas.takes_writes(self.peer) && replicas.takes_writes(self.view.this())
        })
    }

    /// Whether a dead row stays here for the kept changes of its bucket.
    pub(crate) fn keeps_row(&self, row: &[u8], object: &Object) -> bool {
        Key::from_row(bytes::Bytes::copy_from_slice(row))
            .is_ok_and(|key| self.store.change_feed().keeps_row(&key, object))
    }

    /// The configuration that this node follows.
    pub(crate) fn configuration(&self) -> Configuration {
        (self.view.topology().epoch(), self.replication)
    }

    /// Whether reads of this partition ask this node, at least in the bucket with the largest N.
    pub(crate) fn owns(&self, partition: PartitionId) -> bool {
        partition.0 < self.count().get()
            && self.view.placement_of(partition, self.n_max).read_set().contains(&self.view.this())
    }

    /// Whether reads of this row ask the other node.
    pub(crate) fn is_owned_by_peer(&self, row: &[u8]) -> bool {
        self.placement(row).is_some_and(|replicas| replicas.read_set().contains(&self.peer))
    }

    /// Whether the cluster has forgotten the other node (G26). It offers its rows to all replicas, also to those after a move.
    pub(crate) fn is_peer_forgotten(&self) -> bool {
        self.view.topology().is_stranger(self.peer)
    }

    /// Whether this node takes a row that the other one hands over.
    pub(crate) fn takes_row(&self, row: &[u8]) -> bool {
        let this = self.view.this();
        self.placement(row)
            .is_some_and(|it| it.read_set().contains(&this) || self.is_peer_forgotten() && it.takes_writes(this))
    }

    /// The replicas of this row, by the N of its bucket. `None` if the row key is not valid.
    fn placement(&self, row: &[u8]) -> Option<Placement<'_>> {
        let key = Key::from_row(bytes::Bytes::copy_from_slice(row)).ok()?;
        Some(self.view.placement(key.token(), self.view.replication(key.bucket(), (self.n)(key.bucket()))))
    }

    /// The number of levels below the root of each tree; 0 before the store has begun.
    pub(crate) fn height(&self) -> u8 {
        self.store.merkle().leaf_count().map_or(0, |count| count.ilog2() as u8)
    }

    fn count(&self) -> PartitionCount {
        self.view.partitions()
    }
}

/// The roots of the partitions that a node can compare with another: those with a complete tree and reads that count.
/// An untrusted partition is refilled first ([`crate::refill`]).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roots {
    pub(crate) partitions: PartitionSet,
    /// One root for each partition, in order.
    pub(crate) roots: Vec<u64>,
}

impl Roots {
    /// The current roots of the partitions in `shared` that can be compared.
    pub fn of(store: &Store, shared: &PartitionSet) -> Self {
        let untrusted = store.recovery().untrusted();
        let (mut partitions, mut roots) = (PartitionSet::empty(shared.of()), Vec::new());
        for partition in shared.iter().filter(|partition| untrusted.binary_search(partition).is_err()) {
            if let Some(root) = store.merkle().root(partition) {
                partitions.insert(partition);
                roots.push(root);
            }
        }
        Self { partitions, roots }
    }

    /// One hash for all roots. Equal sets of equal roots have equal hashes.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        let words = self.partitions.words().iter().chain(&self.roots);
        words.for_each(|word| hasher.update(&word.to_le_bytes()));
        hasher.digest()
    }

    pub(crate) fn to_answer(&self) -> Answer {
        Answer::Roots { partitions: self.partitions.words().to_vec(), roots: packed(&self.roots) }
    }

    /// Creates the roots from an answer. Returns `None` if they do not fit this ring.
    pub(crate) fn from_answer(of: PartitionCount, partitions: Vec<u64>, roots: &[u8]) -> Option<Self> {
        let partitions = PartitionSet::from_words(of, partitions)?;
        let roots: Vec<u64> = unpacked(roots).collect();
        (roots.len() == partitions.len()).then_some(Self { partitions, roots })
    }

    /// The partitions that both nodes can compare, each with the exclusive-or of its two roots.
    pub(crate) fn differences(&self, other: &Self) -> Vec<(PartitionId, u64)> {
        let theirs: Vec<(PartitionId, u64)> = other.partitions.iter().zip(other.roots.iter().copied()).collect();
        let of_theirs = |partition| theirs.binary_search_by_key(&partition, |(p, _)| *p).ok().map(|at| theirs[at].1);
        let both = self.partitions.iter().zip(&self.roots).filter_map(|(p, mine)| Some((p, mine ^ of_theirs(p)?)));
        both.collect()
    }
}

/// The digests that a group asks for. Returns `None` if there is no tree, or if the group does not fit it.
pub(crate) fn digests(store: &Store, group: &Group) -> Option<Vec<u64>> {
    let leaves = store.merkle().leaves(group.partition)?;
    let (height, depth, below) = (leaves.len().ilog2(), u32::from(group.depth), u32::from(group.below));
    let width = 1_usize << height.checked_sub(depth + below)?;
    let count = group.nodes.len().checked_mul(1 << below).filter(|&count| count <= DIGESTS_MAX)?;
    let mut digests = Vec::with_capacity(count);
    for &node in &group.nodes {
        let first = (node as usize).checked_mul(width << below)?;
        let under = leaves.get(first..first + (width << below))?;
        digests.extend(under.chunks(width).map(|leaves| leaves.iter().fold(0, |all, leaf| all ^ leaf)));
    }
    Some(digests)
}
