//! Orders the replicas of each partition. This is the last step of `assign.rs`, after the replicas have been chosen.
//!
//! A *row* lists the replicas of one partition, as indexes into the members, and a *slot* is a position in a row. The
//! order matters because the first replica coordinates forwarded writes, and because a bucket with a smaller N uses
//! only the first slots. A node that came first in too many rows would get too much of that work and data.
//!
//! The slots are settled one after another. Each node has a *share* of a slot, the number of rows in which it should
//! have it. `balance` makes a node above its share *hand the slot over* to another replica of the same row, and the two
//! swap positions. With three nodes and three rows, each node's share of each slot is 1:
//!
//! ```text
//! at the start    first slot settled    second slot settled
//! a b c           a b c                 a b c
//! a b c           b a c                 b c a
//! a b c           c b a                 c a b
//! ```
//!
//! `ZoneRules` gives each node's zone, and the length of a row, its *width*.

use crate::balance::{UnitExchange, balance};
use crate::share::{Share, ZoneRules};
use crate::table::Replicas;

/// Orders the replicas so that each node has each slot (first, second, …) in an equal part of its partitions, and so
/// that the first replicas of a row are in as many zones as possible (invariant R4 in `lib.rs`). The set of replicas of
/// a row stays the same, and their order changes only where it must.
pub(crate) fn spread(rules: &ZoneRules, rows: &mut [Replicas]) {
    // The last slot goes to the replica that is left over.
    for slot in 0..rules.width().saturating_sub(1) {
        let mut column = SlotColumn::new(rules, rows, slot);
        balance(&mut column);
    }
}

/// One slot of all rows, while it is balanced among the nodes. The slots before it are final.
struct SlotColumn<'a> {
    rules: &'a ZoneRules,
    rows: &'a mut [Replicas],
    slot: usize,
    /// For each node, the number of partitions in which it should have this slot.
    shares: Vec<Share>,
    /// For each node, the partitions in which it has this slot.
    held: Vec<Vec<u16>>,
}

impl<'a> SlotColumn<'a> {
    /// Prepares `slot` for balancing. This changes the rows: in each, the first replica that the zones allow
    /// (`is_eligible`) moves up into the slot. It then computes the shares.
    fn new(rules: &'a ZoneRules, rows: &'a mut [Replicas], slot: usize) -> Self {
        // For each node, the number of rows in which it has this slot or a later one, and so could get this slot.
        let mut open_rows = vec![0_usize; rules.members()];
        let mut held = vec![Vec::new(); rules.members()];

        for (partition, row) in rows.iter_mut().enumerate() {
            let first_eligible = (slot..row.len()).find(|&at| is_eligible(rules, row, slot, at)).unwrap_or(slot);
            // Move that replica to `slot`. The replicas that it passes keep their order.
            row[slot..=first_eligible].rotate_right(1);

            held[usize::from(row[slot])].push(partition as u16);
            for &node in &row[slot..] {
                open_rows[usize::from(node)] += 1;
            }
        }

        // A node should get an equal part of each remaining slot: with 90 open rows and 3 open slots, this one in 30.
        let open_slots = rules.width() - slot;
        let shares = open_rows.into_iter().map(|count| Share::part(count, open_slots)).collect();
        Self { rules, rows, slot, shares, held }
    }

    /// The partitions in which `to` can take this slot from `from`, as pairs of the slot that `to` has now and the
    /// partition.
    fn candidates(&self, from: u16, to: u16) -> impl Iterator<Item = (usize, u16)> {
        self.held[usize::from(from)].iter().filter_map(move |&partition| {
            let row = &self.rows[usize::from(partition)];
            let at = row.iter().position(|&node| node == to)?;
            let can_move_up = at > self.slot && is_eligible(self.rules, row, self.slot, at);
            can_move_up.then_some((at, partition))
        })
    }
}

/// Whether the replica `row[at]` may take `slot`: no remaining replica's zone may have fewer of the earlier slots than
/// its own. For example, in the row `a1 a2 b1` with the zones `a` and `b`, only `b1` may take the second slot.
fn is_eligible(rules: &ZoneRules, row: &[u16], slot: usize, at: usize) -> bool {
    let (earlier, remaining) = row.split_at(slot);
    let earlier_in_zone_of =
        |node: u16| earlier.iter().filter(|&&other| rules.zone_of(other) == rules.zone_of(node)).count();

    remaining.iter().all(|&other| earlier_in_zone_of(row[at]) <= earlier_in_zone_of(other))
}

/// The interface through which `balance` moves *units* between nodes. Here a unit is this slot in one partition.
impl UnitExchange for SlotColumn<'_> {
    fn shares(&self) -> &[Share] {
        &self.shares
    }

    fn load(&self, node: u16) -> usize {
        self.held[usize::from(node)].len()
    }

    fn can_hand_over(&self, from: u16, to: u16) -> bool {
        self.candidates(from, to).next().is_some()
    }

    /// Chooses the partition in which `to` is closest to the front, and so moves up the least.
    fn best_partition(&self, from: u16, to: u16) -> Option<u16> {
        self.candidates(from, to).min().map(|(_, partition)| partition)
    }

    fn hand_over(&mut self, partition: u16, from: u16, to: u16) {
        let row = &mut self.rows[usize::from(partition)];
        if let Some(at) = row.iter().position(|&node| node == to) {
            row.swap(self.slot, at);
        }

        self.held[usize::from(from)].retain(|&held| held != partition);
        self.held[usize::from(to)].push(partition);
    }
}
