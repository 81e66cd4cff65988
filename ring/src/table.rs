//! The working copy of a layout's table, which `assign.rs` fills and `balance.rs` evens out.
//!
//! The table has one *row* of replicas for each partition. A *slot* is a position in a row, and nodes are indexes into
//! the members. When the members change, the caller takes these steps. Here node B has left:
//!
//! ```text
//!                     one row
//! before              A B C
//! new                 A C      only the replicas that are still members
//! drop_disallowed     A C      removes replicas that break the zone rules; usually none
//! fill_free_slots     A D C    D takes B's slot
//! balance             A E C    an exchange: D has too many partitions, and hands this one over to E
//! ```
//!
//! Where there is a choice, the table keeps two costs low:
//!
//! - *Copies*: a node that was not a replica of the partition at the beginning has to copy its data.
//! - *Neighbours*: two nodes are neighbours if they share a partition. If both fail, some keys lose their quorum.
//!
//! A node's *load* is the number of partitions of which it is a replica. Balancing makes exchanges until each load
//! matches the node's *share*, the number that it should have.

use smallvec::SmallVec;

use crate::balance::UnitExchange;
use crate::share::{Share, ZoneRules};

/// The replicas of one partition, as indexes into the members.
pub(crate) type Replicas = SmallVec<u16, 7>;

/// The rows of the table, with the counts that balancing needs.
pub(crate) struct Table<'a> {
    /// How many replicas a row has (its `width`), and how many of them each zone may have.
    rules: &'a ZoneRules,
    /// Each node's share: a fraction such as 42.7 (`exact`), which may be rounded to `floor` or `ceil`.
    shares: Vec<Share>,
    rows: Vec<Replicas>,
    /// The rows at the beginning. Their replicas already hold the data and need no copy.
    original_rows: Vec<Replicas>,
    /// Whether exchanges may increase the number of copies.
    permits_extra_copies: bool,
    /// For each node, the partitions of which it is a replica.
    held: Vec<Vec<u16>>,
    /// The number of partitions that nodes a and b share, at index a · members + b.
    shared_partitions: Vec<u16>,
}

impl<'a> Table<'a> {
    /// Creates a table that begins with these rows.
    pub(crate) fn new(rules: &'a ZoneRules, shares: Vec<Share>, rows: Vec<Replicas>) -> Self {
        let node_count = shares.len();
        let mut table = Self {
            rules,
            shares,
            rows: vec![Replicas::new(); rows.len()],
            original_rows: rows,
            permits_extra_copies: true,
            held: vec![Vec::new(); node_count],
            shared_partitions: vec![0; node_count * node_count],
        };

        for partition in 0..table.rows.len() {
            for slot in 0..table.original_rows[partition].len() {
                table.add(partition, table.original_rows[partition][slot]);
            }
        }
        table
    }

    /// Keeps [`balance`](crate::balance::balance) from using exchanges that increase the number of copies. The first
    /// pass of balancing uses this, to get as far as it can by reassigning slots whose data has to be copied anyway.
    pub(crate) fn forbid_extra_copies(&mut self) {
        self.permits_extra_copies = false;
    }

    /// Lets [`balance`](crate::balance::balance) use every exchange that the zone rules allow. This is the default.
    pub(crate) fn permit_extra_copies(&mut self) {
        self.permits_extra_copies = true;
    }

    /// Returns the rules and the finished rows.
    pub(crate) fn into_rows(self) -> (&'a ZoneRules, Vec<Replicas>) {
        (self.rules, self.rows)
    }

    /// Removes replicas from rows that break the zone rules. The nodes that are furthest above their share go first.
    /// This is only necessary when the bounds of the zones have changed.
    pub(crate) fn drop_disallowed(&mut self) {
        for partition in 0..self.rows.len() {
            let mut candidates = self.rows[partition].clone();
            // Lowest surplus first, because the earlier candidates are the ones that are kept.
            candidates.sort_by(|&a, &b| self.surplus(a).total_cmp(&self.surplus(b)));

            let mut kept = Replicas::new();
            for node in candidates {
                if self.rules.allow_addition(&kept, node) {
                    kept.push(node);
                } else {
                    self.remove(partition, node);
                }
            }
        }
    }

    /// Fills the free slots of all rows, and puts the replicas that stayed back into their old slots.
    ///
    /// `previous` has the rows before the change. Unlike `original_rows`, it keeps the slot of a node that left, as
    /// `None`.
    pub(crate) fn fill_free_slots(&mut self, previous: &[Vec<Option<u16>>]) {
        // Consecutive partitions tend to have the same replicas, and so the same candidates for a free slot. They are
        // visited in a scattered order, so that one run of them does not use up the nodes that another run needs. The
        // number of partitions is a power of two, so an odd stride visits each of them once.
        let partitions = self.rows.len();
        let stride = (partitions * 5 / 8) | 1;
        for step in 0..partitions {
            let partition = step * stride % partitions;
            while self.rows[partition].len() < self.rules.width() {
                let node = self.best_addition(partition);
                self.add(partition, node);
            }
        }

        for (row, previous_row) in self.rows.iter_mut().zip(previous) {
            restore_slots(row, previous_row);
        }
    }

    /// Chooses the node for a free slot. It prefers a node below its share, then the one that adds the fewest
    /// neighbours, then the one that is furthest below its exact share.
    fn best_addition(&self, partition: usize) -> u16 {
        let nodes = 0..self.shares.len() as u16;
        let allowed = nodes.filter(|&node| self.rules.allow_addition(&self.rows[partition], node));

        let rank = |node: u16| (self.bounds_reached(node), self.new_neighbours(partition, None, node));
        allowed
            .min_by(|&a, &b| rank(a).cmp(&rank(b)).then(self.surplus(a).total_cmp(&self.surplus(b))))
            .expect("invariant: an allowed set of replicas can be completed")
    }

    /// 0 if the node holds less than the floor of its share, 2 if it has reached the ceiling, and 1 in between.
    fn bounds_reached(&self, node: u16) -> usize {
        let share = &self.shares[usize::from(node)];
        let load = self.load(node);
        usize::from(load >= share.floor) + usize::from(load >= share.ceil)
    }

    /// How many partitions the node holds beyond its exact share. Negative if it holds fewer.
    fn surplus(&self, node: u16) -> f64 {
        self.load(node) as f64 - self.shares[usize::from(node)].exact
    }

    /// Appends a replica to the partition's row.
    fn add(&mut self, partition: usize, replica: u16) {
        self.update_shared_partitions(partition, replica, |count| *count += 1);
        self.rows[partition].push(replica);
        self.held[usize::from(replica)].push(partition as u16);
    }

    fn remove(&mut self, partition: usize, replica: u16) {
        self.rows[partition].retain(|node| *node != replica);
        self.update_shared_partitions(partition, replica, |count| *count -= 1);
        self.held[usize::from(replica)].retain(|&held| usize::from(held) != partition);
    }

    /// Changes the count of partitions that `node` shares with each replica of `partition`. `node` must not be one of
    /// those replicas.
    fn update_shared_partitions(&mut self, partition: usize, node: u16, change: fn(&mut u16)) {
        let node_count = self.shares.len();
        let node = usize::from(node);

        for &other in &self.rows[partition] {
            let other = usize::from(other);
            change(&mut self.shared_partitions[node * node_count + other]);
            change(&mut self.shared_partitions[other * node_count + node]);
        }
    }

    /// Whether `to` may replace `from` as a replica of the partition.
    fn permits_exchange(&self, partition: u16, from: u16, to: u16) -> bool {
        if !self.permits_extra_copies && self.added_copies(partition, from, to) > 0 {
            return false;
        }

        self.rules.allow_exchange(&self.rows[usize::from(partition)], from, to)
    }

    /// The number of copies that this exchange adds: 1 if a node with the data is replaced by one without, −1 in the
    /// opposite case, and otherwise 0.
    fn added_copies(&self, partition: u16, from: u16, to: u16) -> i8 {
        let needs_copy = |node: u16| !self.original_rows[usize::from(partition)].contains(&node);
        i8::from(needs_copy(to)) - i8::from(needs_copy(from))
    }

    /// The number of neighbours that `node` gains if it becomes a replica of the partition, in place of `replaced`.
    fn new_neighbours(&self, partition: usize, replaced: Option<u16>, node: u16) -> usize {
        let node_count = self.shares.len();
        let shared_with = &self.shared_partitions[usize::from(node) * node_count..][..node_count];

        let staying = self.rows[partition].iter().filter(|&&other| Some(other) != replaced);
        staying.filter(|&&other| shared_with[usize::from(other)] == 0).count()
    }
}

/// Puts the replicas that stayed back into their previous slots, and the new replicas into the gaps. If the number of
/// replicas has changed, only the order of the replicas that stayed is kept.
fn restore_slots(row: &mut Replicas, previous: &[Option<u16>]) {
    if row.len() != previous.len() {
        let previous_slot = |node: u16| previous.iter().position(|replica| *replica == Some(node));
        row.sort_by_key(|&node| previous_slot(node).unwrap_or(previous.len()));
        return;
    }

    let replicas = row.clone();
    let mut newcomers = replicas.iter().copied().filter(|&node| !previous.contains(&Some(node)));
    for (slot, &previous_replica) in row.iter_mut().zip(previous) {
        *slot = match previous_replica {
            Some(node) if replicas.contains(&node) => node,
            _ => newcomers.next().expect("invariant: as many new replicas as gaps"),
        };
    }
}

/// The interface through which balancing makes exchanges. To *hand over* is to give `from`'s slot in one row to `to`.
impl UnitExchange for Table<'_> {
    fn shares(&self) -> &[Share] {
        &self.shares
    }

    fn load(&self, node: u16) -> usize {
        self.held[usize::from(node)].len()
    }

    fn can_hand_over(&self, from: u16, to: u16) -> bool {
        self.held[usize::from(from)].iter().any(|&partition| self.permits_exchange(partition, from, to))
    }

    /// Chooses the partition that adds the fewest copies, then the fewest neighbours.
    fn best_partition(&self, from: u16, to: u16) -> Option<u16> {
        let held = self.held[usize::from(from)].iter().copied();
        let permitted = held.filter(|&partition| self.permits_exchange(partition, from, to));

        permitted.min_by_key(|&partition| {
            let copies = self.added_copies(partition, from, to);
            let neighbours = self.new_neighbours(partition.into(), Some(from), to);
            (copies, neighbours, partition)
        })
    }

    fn hand_over(&mut self, partition: u16, from: u16, to: u16) {
        let partition = usize::from(partition);
        let slot = self.rows[partition].iter().position(|&replica| replica == from);
        self.remove(partition, from);
        self.add(partition, to);

        // `to` is now last in the row. Move it into the slot that `from` had.
        if let Some(slot) = slot {
            self.rows[partition][slot..].rotate_right(1);
        }
    }
}
