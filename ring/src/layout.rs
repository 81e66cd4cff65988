//! The layout: a table that lists the replicas of each partition, in order.
//!
//! The table has one *row* for each partition. It is computed for the greatest N of all buckets, and a bucket with a
//! smaller N uses only the start of each row. For four partitions and N = 3:
//!
//! ```text
//! partition   row          a bucket with N = 2 uses
//! 0           n1 n2 n3     n1 n2
//! 1           n2 n4 n1     n2 n4
//! 2           n3 n1 n4     n3 n1
//! 3           n4 n3 n2     n4 n3
//! ```
//!
//! `blocks.rs` and `assign.rs` choose the replicas. This file holds the result, looks partitions up in it, and checks a
//! layout that is read from a file or a message.
//!
//! A [`Topology`](crate::Topology) has one layout, or two while partitions move.
//!
//! Q is the number of partitions. A partition's *preference list* is its row, followed by its fallbacks. `places` has
//! the number of replica slots of each region. Labels such as R5 refer to the invariants in `lib.rs`.

use serde::{Deserialize, Serialize};

use crate::blocks;
use crate::ids::{Epoch, NodeId, PartitionCount, PartitionId, ReplicationFactor, Token};
use crate::preference::Preferences;
use crate::regions::ReplicaSlots;
use crate::table::Replicas;
use crate::view::NodeList;

/// A node as the layout sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's id.
    pub id: NodeId,
    /// The node's zone, prefixed with its [region](crate::regions) if it has one, 1 to 255 bytes. Replicas are in
    /// distinct zones if there are at least N zones.
    pub zone: String,
    /// Relative share of the data, 1 to 1,000.
    pub weight: u32,
}

impl Member {
    /// The maximum weight.
    pub const WEIGHT_MAX: u32 = 1_000;
    /// The maximum length of a zone name, in bytes.
    pub const ZONE_BYTES_MAX: usize = 255;

    fn check(&self) -> Result<(), LayoutError> {
        if !(1..=Self::WEIGHT_MAX).contains(&self.weight) {
            return Err(LayoutError::Weight { node: self.id, weight: self.weight });
        }
        if !(1..=Self::ZONE_BYTES_MAX).contains(&self.zone.len()) {
            return Err(LayoutError::Zone { node: self.id, bytes: self.zone.len() });
        }
        Ok(())
    }
}

/// One replica of a partition that moves to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Move {
    /// The partition.
    pub partition: PartitionId,
    /// The node that stops being a replica. `None` if the number of replicas grows.
    pub leaves: Option<NodeId>,
    /// The node that becomes a replica and needs a copy of the data. `None` if the number of replicas shrinks.
    pub joins: Option<NodeId>,
}

/// Why a layout was refused. The current layout, if any, stays in force.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum LayoutError {
    /// Q is out of range.
    #[error("{0} partitions: must be a power of two from 1 to 16,384")]
    PartitionCount(u16),
    /// N is out of range.
    #[error("{0} replicas: must be from 1 to 9")]
    ReplicationFactor(u8),
    /// There are no members, or more than are allowed.
    #[error("{0} members: 1 to 1,000 are allowed")]
    MemberCount(usize),
    /// A node is listed twice among the members.
    #[error("node {0} is named twice among the members")]
    DuplicateMember(NodeId),
    /// The members of a stored layout are not sorted by id.
    #[error("the members are not in order of their ids at node {0}")]
    MemberOrder(NodeId),
    /// A weight is out of range.
    #[error("weight {weight} of node {node}: must be from 1 to 1,000")]
    Weight {
        /// The node with this weight.
        node: NodeId,
        /// The refused weight.
        weight: u32,
    },
    /// The name of a zone is empty or too long.
    #[error("the zone of node {node} has a name of {bytes} bytes: 1 to 255 are allowed")]
    Zone {
        /// The node in this zone.
        node: NodeId,
        /// The length of the refused name.
        bytes: usize,
    },
    /// The epoch is 0, or it is the last one and has no successor.
    #[error("epoch {0}: 1 to 2^64 − 1 are allowed")]
    Epoch(u64),
    /// A stored table has another size than Q · min(N, members).
    #[error("the table has {found} owners instead of {expected}")]
    ReplicaCount {
        /// The correct number of entries, Q · min(N, members).
        expected: usize,
        /// The number of entries in the table.
        found: usize,
    },
    /// A stored table names a replica that is not a member.
    #[error("partition {partition} names member index {index}, but there are only {members} members")]
    ReplicaIndex {
        /// The partition with this replica.
        partition: u16,
        /// The refused index.
        index: u16,
        /// The number of members.
        members: usize,
    },
    /// A stored table names a replica twice for one partition.
    #[error("partition {partition} names node {node} twice")]
    RepeatedReplica {
        /// The partition with the repeated replica.
        partition: u16,
        /// The repeated replica.
        node: NodeId,
    },
}

/// The ordered replicas of every partition, with an epoch. One deterministic function computes the table (invariants R1
/// to R7 of the crate). A layout is immutable: a change of members creates a [successor](Layout::successor).
///
/// The serialised form holds the members, and the replicas as indexes into them. It is checked when it is read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StoredLayout", into = "StoredLayout")]
pub struct Layout {
    epoch: Epoch,
    partitions: PartitionCount,
    n: ReplicationFactor,
    /// Sorted by id.
    members: Vec<Member>,
    /// The replicas of each partition, as indexes into `members`.
    rows: Vec<Replicas>,
    /// The same replicas as node ids, one row after the other, so that a lookup can return a slice.
    replicas: Vec<NodeId>,
    /// The index in `replicas` at which each row begins.
    starts: Vec<usize>,
    /// The preference lists. Each is computed when it is first needed.
    preferences: Preferences,
    /// For each member, the number of partitions of which it is a replica.
    owned: Vec<usize>,
}

/// Pads a stored row that has fewer than min(N, members) replicas.
const NO_REPLICA: u16 = u16::MAX;

/// The serialised form of a layout, for files and messages.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Layout")]
struct StoredLayout {
    epoch: Epoch,
    partitions: PartitionCount,
    n: ReplicationFactor,
    members: Vec<Member>,
    /// min(N, members) indexes into `members` for each partition, one partition after the other.
    #[serde(rename = "owners")]
    replicas: Vec<u16>,
}

impl From<Layout> for StoredLayout {
    fn from(layout: Layout) -> Self {
        let width = layout.width();
        let padded = |row: Replicas| row.into_iter().chain(std::iter::repeat(NO_REPLICA)).take(width);
        let replicas = layout.rows.into_iter().flat_map(padded).collect();

        let Layout { epoch, partitions, n, members, .. } = layout;
        Self { epoch, partitions, n, members, replicas }
    }
}

impl TryFrom<StoredLayout> for Layout {
    type Error = LayoutError;

    fn try_from(stored: StoredLayout) -> Result<Self, LayoutError> {
        let StoredLayout { epoch, partitions, n, members, replicas } = stored;
        check_members(&members)?;
        if epoch.0 == 0 {
            return Err(LayoutError::Epoch(epoch.0));
        }

        let width = members.len().min(n.get().into());
        let expected = width * usize::from(partitions.get());
        if replicas.len() != expected {
            return Err(LayoutError::ReplicaCount { expected, found: replicas.len() });
        }

        let rows: Vec<Replicas> = replicas.chunks_exact(width).map(without_padding).collect();
        for (partition, row) in (0..).zip(&rows) {
            check_row(&members, partition, row)?;
        }

        Ok(Self::assemble(epoch, partitions, n, members, rows))
    }
}

/// Removes the padding from the end of a stored row. The first entry always stays, so that [`check_row`] refuses a row
/// that has nothing but padding.
fn without_padding(stored_row: &[u16]) -> Replicas {
    let last = stored_row.iter().rposition(|&index| index != NO_REPLICA).unwrap_or(0);
    Replicas::from(&stored_row[..=last])
}

/// Checks the members of a layout, and that they are sorted by id.
pub(crate) fn check_members(members: &[Member]) -> Result<(), LayoutError> {
    if !(1..=Layout::MEMBERS_MAX).contains(&members.len()) {
        return Err(LayoutError::MemberCount(members.len()));
    }

    if let Some(pair) = members.windows(2).find(|pair| pair[0].id > pair[1].id) {
        return Err(LayoutError::MemberOrder(pair[1].id));
    }
    if let Some(pair) = members.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(LayoutError::DuplicateMember(pair[0].id));
    }

    members.iter().try_for_each(Member::check)
}

/// Checks that the replicas of a row are members, and that none appears twice.
fn check_row(members: &[Member], partition: u16, row: &[u16]) -> Result<(), LayoutError> {
    for (slot, &index) in row.iter().enumerate() {
        let Some(member) = members.get(usize::from(index)) else {
            return Err(LayoutError::ReplicaIndex { partition, index, members: members.len() });
        };
        if row[..slot].contains(&index) {
            return Err(LayoutError::RepeatedReplica { partition, node: member.id });
        }
    }
    Ok(())
}

impl Layout {
    /// The maximum number of members.
    pub const MEMBERS_MAX: usize = 1_000;

    /// Creates the first layout of a cluster, with epoch 1. The order of `members` does not matter.
    pub fn bootstrap(
        members: Vec<Member>,
        partitions: PartitionCount,
        n: ReplicationFactor,
    ) -> Result<Self, LayoutError> {
        let members = sorted_and_checked(members)?;
        let places = ReplicaSlots::initial(&members, n);
        let rows = blocks::bootstrap(&members, &places, partitions.get().into(), n.get().into());
        Ok(Self::assemble(Epoch(1), partitions, n, members, rows))
    }

    /// Creates the layout after a change of members. Its epoch is one higher. Few replicas move (R5).
    pub fn successor(&self, members: Vec<Member>) -> Result<Self, LayoutError> {
        let members = sorted_and_checked(members)?;
        let epoch = self.epoch.0.checked_add(1).ok_or(LayoutError::Epoch(self.epoch.0))?;
        let places = ReplicaSlots::initial(&members, self.n);
        Ok(self.successor_with(Epoch(epoch), members, self.n, &places))
    }

    /// Like [`successor`](Self::successor), but the caller chooses the epoch, N and the replica slots. `members` are
    /// valid and sorted by id.
    pub(crate) fn successor_with(
        &self,
        epoch: Epoch,
        members: Vec<Member>,
        n: ReplicationFactor,
        places: &ReplicaSlots,
    ) -> Self {
        let rows = blocks::successor(&members, places, &self.members, &self.rows, n.get().into());
        Self::assemble(epoch, self.partitions, n, members, rows)
    }

    /// Mixes two layouts: a partition gets its row from `other` if `takes_other` returns true, and otherwise from this
    /// layout. This describes a cluster in which only some partitions have finished their move to `other`.
    ///
    /// The new epoch is above both. `members` are valid, sorted by id, and include all replicas of these rows. The rows
    /// can have different lengths: if a cluster with N = 3 grows from two members to three, only those from `other`
    /// have three replicas.
    pub(crate) fn mixed(&self, other: &Self, members: Vec<Member>, takes_other: impl Fn(PartitionId) -> bool) -> Self {
        let member_index = |replica: &NodeId| index_of(&members, *replica).expect("invariant: replicas are members");
        let mut rows = Vec::with_capacity(self.rows.len());
        for partition in self.partitions.all() {
            let source = if takes_other(partition) { other } else { self };
            rows.push(source.replicas(partition).iter().map(member_index).collect());
        }

        let epoch = self.epoch.max(other.epoch).next_layout();
        Self::assemble(epoch, self.partitions, self.n.max(other.n), members, rows)
    }

    /// Whether the layouts differ in nothing but their epoch.
    pub(crate) fn same_table(&self, other: &Self) -> bool {
        self.n == other.n && self.members == other.members && self.rows == other.rows
    }

    /// Creates a layout from its rows, and derives the fields that make lookups fast.
    fn assemble(
        epoch: Epoch,
        partitions: PartitionCount,
        n: ReplicationFactor,
        members: Vec<Member>,
        rows: Vec<Replicas>,
    ) -> Self {
        let mut replicas = Vec::new();
        let mut starts = Vec::with_capacity(rows.len());
        let mut owned = vec![0; members.len()];
        for row in &rows {
            starts.push(replicas.len());
            for &replica in row {
                replicas.push(members[usize::from(replica)].id);
                owned[usize::from(replica)] += 1;
            }
        }

        let preferences = Preferences::new(&members, rows.len());
        Self { epoch, partitions, n, members, rows, replicas, starts, preferences, owned }
    }

    /// The number of replicas in a full row.
    fn width(&self) -> usize {
        self.members.len().min(self.n.get().into())
    }

    /// The epoch of this layout.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Q, the number of partitions.
    pub fn partitions(&self) -> PartitionCount {
        self.partitions
    }

    /// The N for which the table was computed.
    pub fn n(&self) -> ReplicationFactor {
        self.n
    }

    /// All members, sorted by id.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The partition of a token.
    pub fn partition_of(&self, token: Token) -> PartitionId {
        self.partitions.partition_of(token)
    }

    /// All nodes that may hold the partition, best first, at most 12: its replicas in the order of the table, then
    /// fallbacks. The order of the fallbacks is deterministic and prefers zones that are not yet in the list. The
    /// replicas for a bucket with N = n are the first n nodes. The list is empty for a partition beyond Q.
    pub fn preference_list(&self, partition: PartitionId) -> &[NodeId] {
        let partition = usize::from(partition.0);
        let Some(row) = self.rows.get(partition) else { return &[] };
        self.preferences.list(&self.members, partition, row)
    }

    /// The replicas of a partition, in order. There are min(N, members) of them. There can be fewer if the regions have
    /// fewer replica slots, or in a mix of two layouts while a small cluster grows.
    pub fn replicas(&self, partition: PartitionId) -> &[NodeId] {
        let partition = usize::from(partition.0);
        let Some(row) = self.rows.get(partition) else { return &[] };
        &self.replicas[self.starts[partition]..][..row.len()]
    }

    /// The replicas that move between this layout and `next`, in order of the partitions, for a bucket with the table's
    /// N. Both layouts must belong to the same cluster, so Q is the same.
    pub fn moves<'a>(&'a self, next: &'a Layout) -> impl Iterator<Item = Move> + 'a {
        self.moves_of_bucket(next, self.n)
    }

    /// Like [`moves`](Self::moves), for a bucket with another N: its replicas are the first n of the preference list.
    pub fn moves_of_bucket<'a>(&'a self, next: &'a Layout, n: ReplicationFactor) -> impl Iterator<Item = Move> + 'a {
        debug_assert_eq!(self.partitions, next.partitions, "Q is fixed when the cluster is created");

        self.partitions.all().flat_map(move |partition| {
            let before = self.replicas_of_bucket(partition, n);
            let after = next.replicas_of_bucket(partition, n);
            let leaving = without(before, after);
            let joining = without(after, before);

            let move_count = leaving.len().max(joining.len());
            (0..move_count).map(move |index| Move {
                partition,
                leaves: leaving.get(index).copied(),
                joins: joining.get(index).copied(),
            })
        })
    }

    /// The first `n` nodes of the partition's preference list. The fallbacks are computed only if the row is too short.
    fn replicas_of_bucket(&self, partition: PartitionId, n: ReplicationFactor) -> &[NodeId] {
        let row = self.replicas(partition);
        let nodes = if usize::from(n.get()) <= row.len() { row } else { self.preference_list(partition) };
        first_n(nodes, n)
    }

    /// The number of partitions of which this node is a replica. If all rows are full, the numbers of all members add
    /// up to Q · min(N, members).
    pub fn owned_partitions(&self, node: NodeId) -> usize {
        index_of(&self.members, node).map_or(0, |index| self.owned[usize::from(index)])
    }
}

/// The first `n` nodes of a list, or all if it has fewer.
#[inline]
pub(crate) fn first_n(nodes: &[NodeId], n: ReplicationFactor) -> &[NodeId] {
    &nodes[..nodes.len().min(n.get().into())]
}

/// The `nodes` that are not in `excluded`, in their order.
pub(crate) fn without(nodes: &[NodeId], excluded: &[NodeId]) -> NodeList {
    nodes.iter().copied().filter(|node| !excluded.contains(node)).collect()
}

fn sorted_and_checked(mut members: Vec<Member>) -> Result<Vec<Member>, LayoutError> {
    members.sort_by_key(|member| member.id);
    check_members(&members)?;
    Ok(members)
}

fn index_of(members: &[Member], node: NodeId) -> Option<u16> {
    members.binary_search_by_key(&node, |member| member.id).ok().map(|index| index as u16)
}
