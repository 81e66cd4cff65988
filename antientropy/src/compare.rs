//! Determines which data two nodes have in common, and computes the Merkle digests with which they compare it.
//!
//! [`ReplicaPair`] answers the first question, for anti-entropy and for the copying of a partition in a move. The
//! answer depends on the bucket. Each partition has an ordered list of replicas, and a bucket is stored on the first N
//! of them. With the list A, B, C, D, E, the nodes A and D share only the keys in buckets with an N of 4 or more. So a
//! method about a partition uses the largest N of any bucket, and one about a row uses the N of the row's bucket.
//!
//! While a partition moves, there are two senses of being a replica. If F replaces C in a bucket with N = 3:
//!
//! ```text
//! phase     takes writes   read set (the nodes that reads ask)
//! Filling   A, B, C, F     A, B, C       F copies the partition
//! Filled    A, B, C, F     A, B, F
//! ```
//!
//! A node that takes writes may thus still lack old rows, while one in the read set has its copy. The similar methods
//! differ in which node they ask about, and in which sense:
//!
//! | question | for a partition | for a row |
//! |---|---|---|
//! | Do both nodes take writes? | `shares` | `shares_row` |
//! | Is this node in the read set? | `reads_from_this` | `takes_row` (with one rare exception) |
//! | Is the peer in the read set? | | `is_owned_by_peer` |
//! | Do both take writes, and must the peer copy it? | | `hands_over_row` |
//!
//! The digests are at the end of the file: `Roots` has the roots of the partitions' Merkle trees, with which a
//! comparison begins, and `digests` computes the lower levels.

use rondo_ring::{
    Epoch, FirstN, NodeId, PartitionCount, PartitionId, PartitionSet, Phase, Placement, ReplicationFactor, View,
};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::store::Store;
use rondo_storage::versions::Object;
use xxhash_rust::xxh3::Xxh3;

use crate::request::{AntiEntropyResponse, DIGESTS_MAX, DigestRequest, packed, unpacked};

/// A pair of nodes, as one of them sees it: the partitions and keys that both should hold, and the data of this node.
pub struct ReplicaPair<'a> {
    /// The data of this node.
    pub store: &'a Store,
    /// This node's view of the layout.
    pub view: &'a View,
    /// The other node.
    pub peer: NodeId,
    /// A function from a bucket's name to its *first N*: the N that it had before any *resize* (a change of N). The
    /// view records the resizes, and so can compute the present N from it.
    pub n: &'a (dyn Fn(&str) -> FirstN + Send + Sync),
    /// The largest N of any bucket.
    pub n_max: ReplicationFactor,
    /// Not an N, but a number that changes whenever the N of any bucket changes.
    pub replication: u64,
}

/// The topology's epoch, and the number that changes with the N of any bucket ([`ReplicaPair::replication`]). Nodes
/// with the same configuration agree on the replicas of every key.
pub type Configuration = (Epoch, u64);

impl std::fmt::Debug for ReplicaPair<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pair").field("this", &self.view.this()).field("peer", &self.peer).finish_non_exhaustive()
    }
}

impl ReplicaPair<'_> {
    /// The partitions that the two nodes compare: those for which both take writes. A partition that one of them is
    /// still copying is left out, because all of it would differ ([`crate::transfer`]).
    pub fn partitions(&self) -> PartitionSet {
        let count = self.view.partitions();
        let mut compared = PartitionSet::empty(count);

        for partition in (0..count.get()).map(PartitionId) {
            if self.shares(partition) && !self.is_being_copied(partition) {
                compared.insert(partition);
            }
        }

        compared
    }

    /// Whether either node is still copying the partition.
    fn is_being_copied(&self, partition: PartitionId) -> bool {
        let placement = self.view.placement_of(partition, self.n_max);
        // `Filling` is the phase of a move in which the new replicas, its *receivers*, copy the partition. The
        // topology's `handovers` name each receiver and its sources.
        if placement.phase != Phase::Filling {
            return false;
        }

        // Is either node a receiver? Even a node in the read set can be one. If the list A, B, C, D becomes A, B, D, C,
        // then D already has the buckets with N = 4, but must copy those with N = 3. Repairs stay out of that, because
        // rows that they delivered before the copy did would count as new writes, for example in watches.
        let nodes = [self.peer, self.view.this()];
        if self.view.topology().handovers(partition).iter().any(|handover| nodes.contains(&handover.receiver)) {
            return true;
        }

        // The caller has checked that both nodes take writes. So one that is outside the read set is a new replica, and
        // its copy is not complete.
        !nodes.iter().all(|node| placement.read_set().contains(node))
    }

    /// Whether both nodes take writes of the partition, at least in the bucket with the largest N.
    pub fn shares(&self, partition: PartitionId) -> bool {
        self.takes_writes(self.peer, partition, self.n_max)
            && self.takes_writes(self.view.this(), partition, self.n_max)
    }

    /// Whether a node is anywhere in the partition's list of replicas, before or after a move. Such a node may copy the
    /// partition, or be copied from. The *table* is these lists for all partitions.
    ///
    /// The lists can be longer than the largest N: they are lengthened before a bucket's N rises, and shortened long
    /// after it falls. With the list A, B, C, D, E and no N above 3, E is in the table, but `shares` nothing.
    pub(crate) fn is_in_table(&self, node: NodeId, partition: PartitionId) -> bool {
        let topology = self.view.topology();

        // `current` is the table before the move, and `goal` is the table after all moves. Each has its own width
        // (replicas per partition), and `topology.n()` is the width that was requested. The widest covers all of them.
        let mut n_before = topology.current().n();
        if mutant("forgets the replicas of a wider table") {
            n_before = topology.n();
        }

        // A bucket with the widest N would be written to the whole list, so ask about such a bucket.
        let n_widest = n_before.max(topology.goal().n()).max(topology.n());
        self.takes_writes(node, partition, n_widest)
    }

    /// Whether a node is a replica for a bucket with this N. False if there is no such partition.
    fn takes_writes(&self, node: NodeId, partition: PartitionId, n: ReplicationFactor) -> bool {
        if !self.has_partition(partition) {
            return false;
        }
        if mutant("copies everything") {
            return true;
        }

        self.view.placement_of(partition, n).takes_writes(node)
    }

    /// Whether both nodes take writes of this row, by the N of its bucket. False if the row key is not valid.
    pub fn shares_row(&self, row: &[u8]) -> bool {
        if mutant("copies everything") {
            return true;
        }

        let Some(replicas) = self.placement(row) else { return false };
        replicas.takes_writes(self.peer) && replicas.takes_writes(self.view.this())
    }

    /// Whether this node must send this row to the other node, which is copying the partition in a move.
    pub(crate) fn hands_over_row(&self, row: &[u8]) -> bool {
        let Some(replicas) = self.placement(row) else { return false };

        // Normally the row is needed only by a peer outside the read set. The rare exception is a bucket whose number
        // of replicas changes (`may_fill_old_replicas`). If N falls from 5 to 3, a write on C, D and E would be left on
        // C alone. So A and B must copy from the old replicas, although they are in the read set.
        let is_needed = replicas.may_fill_old_replicas() || !replicas.read_set().contains(&self.peer);
        is_needed && replicas.takes_writes(self.peer) && replicas.takes_writes(self.view.this())
    }

    /// Whether the row of a deleted or expired object must stay here, because its bucket's change feed still needs it.
    pub(crate) fn keeps_row(&self, row: &[u8], object: &Object) -> bool {
        let Ok(key) = Key::from_row(bytes::Bytes::copy_from_slice(row)) else { return false };
        self.store.change_feed().keeps_row(&key, object)
    }

    /// The configuration that this node follows.
    pub(crate) fn configuration(&self) -> Configuration {
        (self.view.topology().epoch(), self.replication)
    }

    /// Whether reads of this partition ask this node, at least in the bucket with the largest N.
    pub(crate) fn reads_from_this(&self, partition: PartitionId) -> bool {
        self.has_partition(partition)
            && self.view.placement_of(partition, self.n_max).read_set().contains(&self.view.this())
    }

    /// Whether reads of this row ask the other node.
    pub(crate) fn is_owned_by_peer(&self, row: &[u8]) -> bool {
        self.placement(row).is_some_and(|replicas| replicas.read_set().contains(&self.peer))
    }

    /// Whether the cluster has forgotten the other node: the topology lists it neither as a member nor as a recent
    /// former member (G26).
    ///
    /// This is rare, and happens if the decision that admitted the node was lost. It matters for `takes_row`: before
    /// such a node removes its rows, it offers them to all replicas, including the new replicas of a move.
    pub(crate) fn is_peer_forgotten(&self) -> bool {
        self.view.topology().is_stranger(self.peer)
    }

    /// Whether this node accepts a row that the other node offers before removing it from its own disk. A node in the
    /// read set always does. One that only takes writes does so only from a forgotten node.
    pub(crate) fn takes_row(&self, row: &[u8]) -> bool {
        let this = self.view.this();
        let Some(replicas) = self.placement(row) else { return false };

        if replicas.read_set().contains(&this) {
            return true;
        }

        self.is_peer_forgotten() && replicas.takes_writes(this)
    }

    /// The replicas of this row, by the N of its bucket. `None` if the row key is not valid.
    fn placement(&self, row: &[u8]) -> Option<Placement<'_>> {
        let key = Key::from_row(bytes::Bytes::copy_from_slice(row)).ok()?;
        let first_n = (self.n)(key.bucket());
        // The topology records the resizes, and so turns the bucket's first N into the N in force.
        let replication = self.view.replication(key.bucket(), first_n);

        Some(self.view.placement(key.token(), replication))
    }

    /// The number of levels below the root of each tree; 0 until the store has trees.
    pub(crate) fn height(&self) -> u8 {
        self.store.merkle().leaf_count().map_or(0, |count| count.ilog2() as u8)
    }

    fn has_partition(&self, partition: PartitionId) -> bool {
        partition.0 < self.view.partitions().get()
    }
}

/// The Merkle roots of the partitions that this node can compare with another. It leaves out a partition whose tree is
/// not built yet, and an *untrusted* one, which may have lost writes and is refilled first ([`crate::refill`]).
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
        // `shared.of()` is the number of partitions in the ring.
        let mut partitions = PartitionSet::empty(shared.of());
        let mut roots = Vec::new();

        for partition in shared.iter() {
            let is_trusted = untrusted.binary_search(&partition).is_err();
            if is_trusted && let Some(root) = store.merkle().root(partition) {
                partitions.insert(partition);
                roots.push(root);
            }
        }

        Self { partitions, roots }
    }

    /// One hash for all roots. Equal sets of equal roots have equal hashes.
    pub fn hash(&self) -> u64 {
        let mut hasher = Xxh3::new();
        for word in self.partitions.words().iter().chain(&self.roots) {
            hasher.update(&word.to_le_bytes());
        }
        hasher.digest()
    }

    pub(crate) fn to_answer(&self) -> AntiEntropyResponse {
        AntiEntropyResponse::Roots { partitions: self.partitions.words().to_vec(), roots: packed(&self.roots) }
    }

    /// Creates the roots from an answer. Returns `None` if they do not fit this ring.
    pub(crate) fn from_answer(of: PartitionCount, partitions: Vec<u64>, roots: &[u8]) -> Option<Self> {
        let partitions = PartitionSet::from_words(of, partitions)?;
        let roots: Vec<u64> = unpacked(roots).collect();
        if roots.len() != partitions.len() {
            return None;
        }

        Some(Self { partitions, roots })
    }

    /// The partitions that both nodes can compare, in order, each with the XOR of its two roots. That is 0 if they
    /// agree.
    pub(crate) fn differences(&self, other: &Self) -> Vec<(PartitionId, u64)> {
        let theirs: Vec<(PartitionId, u64)> = other.partitions.iter().zip(other.roots.iter().copied()).collect();

        let mut differences = Vec::new();
        for (partition, our_root) in self.partitions.iter().zip(&self.roots) {
            if let Ok(index) = theirs.binary_search_by_key(&partition, |&(partition, _)| partition) {
                let (_, their_root) = theirs[index];
                differences.push((partition, our_root ^ their_root));
            }
        }

        differences
    }
}

/// Computes the digests that a `DigestRequest` asks for. `None` if there is no tree, or the request does not fit it.
///
/// The store keeps only the leaves of a tree, and the digest of a subtree is the XOR of its leaves. The request `group`
/// names some subtrees by their `depth` and their indexes at that depth (`nodes`, which are tree nodes and not
/// members). It asks for the digests `below` levels further down. For example, in a tree with 1,024 leaves, the root
/// with `below` = 6 gives 64 digests of 16 leaves each.
pub(crate) fn digests(store: &Store, group: &DigestRequest) -> Option<Vec<u64>> {
    let leaves = store.merkle().leaves(group.partition)?;
    let height = leaves.len().ilog2();
    let below = u32::from(group.below);
    let digest_depth = u32::from(group.depth) + below;

    let leaves_per_digest = 1_usize << height.checked_sub(digest_depth)?;
    let leaves_per_node = leaves_per_digest << below;

    let count = group.nodes.len().checked_mul(1 << below)?;
    if count > DIGESTS_MAX {
        return None;
    }

    let mut digests = Vec::with_capacity(count);
    for &node in &group.nodes {
        let first_leaf = (node as usize).checked_mul(leaves_per_node)?;
        let node_leaves = leaves.get(first_leaf..first_leaf + leaves_per_node)?;
        digests.extend(node_leaves.chunks(leaves_per_digest).map(xor_all));
    }

    Some(digests)
}

fn xor_all(leaves: &[u64]) -> u64 {
    leaves.iter().fold(0, |all, leaf| all ^ leaf)
}
