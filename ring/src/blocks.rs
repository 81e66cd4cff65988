//! Computes the replicas of a layout region by region. [`Layout`](crate::Layout) calls it for every new table.
//!
//! A *row* lists the replicas of one partition, and each of its replica slots belongs to a region. With `eu=3 us=2`,
//! the first three slots of every row are in `eu`, and the other two in `us`. The slots of one region in all rows form
//! a *block*. `assign.rs` fills each block as if its region were the whole cluster, so a change in one region moves
//! nothing in another (invariant R9 in `lib.rs`). A cluster without regions has a single block.
//!
//! ```text
//!               block eu       block us
//! partition 0   e1 e2 e3       u1 u2
//! partition 1   e4 e1 e2       u3 u1
//! ```
//!
//! In the code, `places` has the number of replica slots of each region, and is empty in a cluster without regions.
//! `Replicas` is one row, as indexes into a list of members: those of the region within a block, and all members in the
//! result.

use crate::assign;
use crate::ids::NodeId;
use crate::layout::Member;
use crate::regions::{ReplicaSlots, region_of};
use crate::table::Replicas;

/// The replica slots of one region in all rows.
struct Block<'a> {
    /// `None` in a cluster without regions.
    region: Option<&'a str>,
    /// The members of the region, sorted by id.
    members: Vec<Member>,
    /// For each of `members`, its index among all members of the cluster.
    cluster_indexes: Vec<u16>,
    /// The number of slots in each row. Some stay empty if the region has fewer members.
    slots: usize,
}

/// The rows of a new cluster's layout. `members` are sorted by id.
pub(crate) fn bootstrap(members: &[Member], places: &ReplicaSlots, partitions: usize, n: usize) -> Vec<Replicas> {
    let blocks = split_into_blocks(members, places, n);
    assign_and_join(&blocks, partitions, |block| assign::bootstrap(&block.members, partitions, block.slots))
}

/// The rows after a change. `previous_rows` hold indexes into `previous_members`.
pub(crate) fn successor(
    members: &[Member],
    places: &ReplicaSlots,
    previous_members: &[Member],
    previous_rows: &[Replicas],
    n: usize,
) -> Vec<Replicas> {
    let blocks = split_into_blocks(members, places, n);
    assign_and_join(&blocks, previous_rows.len(), |block| {
        let previous = block.previous_replicas(previous_rows, previous_members);
        assign::successor(&block.members, &previous, block.slots)
    })
}

/// Gives `n` replica slots to the regions, in their order. A slot for which its region has no member does not count.
///
/// With `eu=3 us=2` and `n` = 4, `eu` fills three slots and `us` one. If `eu` has only two members, `us` fills two.
fn split_into_blocks<'a>(members: &[Member], places: &'a ReplicaSlots, n: usize) -> Vec<Block<'a>> {
    let mut regions = Vec::from_iter(places.iter().map(|(region, count)| (Some(region), usize::from(count))));
    if places.is_empty() {
        regions.push((None, n));
    }

    let mut blocks = Vec::new();
    let mut slots_left = n;
    for (region, count) in regions {
        let block = Block::new(region, members, count.min(slots_left));
        let filled_slots = block.slots.min(block.members.len());
        if filled_slots > 0 {
            slots_left -= filled_slots;
            blocks.push(block);
        }
    }
    blocks
}

/// Fills each block with `assign`, and joins the results side by side into rows of indexes among all members.
fn assign_and_join(
    blocks: &[Block<'_>],
    partitions: usize,
    assign: impl Fn(&Block<'_>) -> Vec<Replicas>,
) -> Vec<Replicas> {
    assert!(!blocks.is_empty(), "invariant: a region with replica slots has a member");

    let mut rows = vec![Replicas::new(); partitions];
    for block in blocks {
        for (row, in_block) in rows.iter_mut().zip(assign(block)) {
            row.extend(in_block.into_iter().map(|replica| block.cluster_indexes[usize::from(replica)]));
        }
    }
    rows
}

impl<'a> Block<'a> {
    fn new(region: Option<&'a str>, cluster_members: &[Member], slots: usize) -> Self {
        let mut members = Vec::new();
        let mut cluster_indexes = Vec::new();
        for (member, index) in cluster_members.iter().zip(0_u16..) {
            if region_of(&member.zone) == region {
                members.push(member.clone());
                cluster_indexes.push(index);
            }
        }

        Self { region, members, cluster_indexes, slots }
    }

    /// The replicas that this region had in each row, as indexes into its present members. `None` stands for a replica
    /// that has left.
    ///
    /// If the region now has fewer slots, the first replicas stay, because buckets with a smaller N have their data
    /// there.
    fn previous_replicas(&self, previous_rows: &[Replicas], previous_members: &[Member]) -> Vec<Vec<Option<u16>>> {
        let present_indexes = Vec::from_iter(previous_members.iter().map(|member| self.index_of(member.id)));

        let mut rows = Vec::with_capacity(previous_rows.len());
        for previous_row in previous_rows {
            let mut row = Vec::new();
            for &replica in previous_row {
                let present_index = present_indexes[usize::from(replica)];
                let previous_zone = &previous_members[usize::from(replica)].zone;
                // Keep a replica that is in this region now, or that was in it and has left (`None`). Any other belongs
                // to another block.
                if present_index.is_some() || region_of(previous_zone) == self.region {
                    row.push(present_index);
                }
            }

            row.truncate(self.slots);
            rows.push(row);
        }
        rows
    }

    fn index_of(&self, node: NodeId) -> Option<u16> {
        let index = self.members.binary_search_by_key(&node, |member| member.id).ok()?;
        Some(index as u16)
    }
}
