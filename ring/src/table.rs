//! The table of replicas while it is balanced: which nodes hold a partition, which nodes share partitions, and how many
//! copies an exchange costs.

use smallvec::SmallVec;

use crate::balance::UnitExchange;
use crate::share::{Share, ZoneRules};

/// The replicas of one partition, as indexes into the members.
pub(crate) type Replicas = SmallVec<u16, 7>;

/// The rows of the table, with the counts that balancing needs.
pub(crate) struct Table<'a> {
    rules: &'a ZoneRules,
    shares: Vec<Share>,
    rows: Vec<Replicas>,
    /// The rows at the beginning. Their replicas already hold the data and need no copy.
    origin: Vec<Replicas>,
    /// Whether exchanges may increase the number of copies.
    copies_permitted: bool,
    /// The partitions that each node owns.
    held: Vec<Vec<u16>>,
    /// The number of partitions that nodes a and b share, at index a · members + b.
    meetings: Vec<u16>,
}

impl<'a> Table<'a> {
    /// Creates a table that begins with these rows.
    pub(crate) fn new(rules: &'a ZoneRules, shares: Vec<Share>, rows: Vec<Replicas>) -> Self {
        let nodes = shares.len();
        let (held, meetings) = (vec![Vec::new(); nodes], vec![0; nodes * nodes]);
        let empty = vec![Replicas::new(); rows.len()];
        let mut table = Self { rules, shares, rows: empty, origin: rows, copies_permitted: true, held, meetings };
        for partition in 0..table.rows.len() {
            for place in 0..table.origin[partition].len() {
                table.add(partition, table.origin[partition][place]);
            }
        }
        table
    }

    /// Sets whether [`balance`](crate::balance::balance) may use exchanges that increase the number of copies.
    pub(crate) fn permit_copies(&mut self, permitted: bool) {
        self.copies_permitted = permitted;
    }

    /// Returns the rules and the finished rows.
    pub(crate) fn into_rows(self) -> (&'a ZoneRules, Vec<Replicas>) {
        (self.rules, self.rows)
    }

    /// Removes replicas that the rules no longer allow together, the nodes with the greatest surplus first. This is only
    /// necessary when the bounds of the zones have changed.
    pub(crate) fn drop_disallowed(&mut self) {
        for partition in 0..self.rows.len() {
            let mut candidates = self.rows[partition].clone();
            candidates.sort_by(|&a, &b| self.surplus(a).total_cmp(&self.surplus(b)));
            let mut kept = Replicas::new();
            for node in candidates {
                if self.rules.allow_addition(&kept, node) { kept.push(node) } else { self.remove(partition, node) }
            }
        }
    }

    /// Fills the free places of all rows. `previous` holds the places of the replicas that stayed.
    pub(crate) fn refill(&mut self, previous: &[Vec<Option<u16>>]) {
        // Neighbouring partitions tend to have the same replicas, and so the same candidates for a free place. In a
        // scattered order, one group does not use up the nodes that another group needs. The number of partitions is a
        // power of two, so an odd stride visits each of them once.
        let stride = (self.rows.len() * 5 / 8) | 1;
        for turn in 0..self.rows.len() {
            let partition = turn * stride % self.rows.len();
            while self.rows[partition].len() < self.rules.width() {
                let node = self.best_addition(partition);
                self.add(partition, node);
            }
        }
        for (row, previous) in self.rows.iter_mut().zip(previous) {
            restore_places(row, previous);
        }
    }

    /// Chooses the node for a free place: a node below its share, then the one that adds the fewest neighbours, then
    /// the one that is furthest below its exact share.
    fn best_addition(&self, partition: usize) -> u16 {
        let nodes = 0..self.shares.len() as u16;
        let allowed = nodes.filter(|&node| self.rules.allow_addition(&self.rows[partition], node));
        let rank = |node: u16| {
            let share = &self.shares[usize::from(node)];
            let load = self.load(node);
            let satisfied = usize::from(load >= share.floor) + usize::from(load >= share.ceil);
            (satisfied, self.new_neighbours(partition, None, node))
        };
        allowed
            .min_by(|&a, &b| rank(a).cmp(&rank(b)).then(self.surplus(a).total_cmp(&self.surplus(b))))
            .expect("invariant: an allowed set of owners can be completed")
    }

    fn surplus(&self, node: u16) -> f64 {
        self.load(node) as f64 - self.shares[usize::from(node)].exact
    }

    fn add(&mut self, partition: usize, replica: u16) {
        self.count_meetings(partition, replica, |count| *count += 1);
        self.rows[partition].push(replica);
        self.held[usize::from(replica)].push(partition as u16);
    }

    fn remove(&mut self, partition: usize, replica: u16) {
        self.rows[partition].retain(|node| *node != replica);
        self.count_meetings(partition, replica, |count| *count -= 1);
        self.held[usize::from(replica)].retain(|&held| usize::from(held) != partition);
    }

    /// Changes the counts of partitions shared by `node` and the partition's replicas. `node` must not be one of them.
    fn count_meetings(&mut self, partition: usize, node: u16, change: fn(&mut u16)) {
        let (nodes, node) = (self.shares.len(), usize::from(node));
        for other in self.rows[partition].iter().map(|&other| usize::from(other)) {
            change(&mut self.meetings[node * nodes + other]);
            change(&mut self.meetings[other * nodes + node]);
        }
    }

    fn permits(&self, partition: u16, from: u16, to: u16) -> bool {
        (self.copies_permitted || self.copies(partition, from, to) <= 0)
            && self.rules.allow_exchange(&self.rows[usize::from(partition)], from, to)
    }

    /// The number of copies that this exchange adds: −1, 0 or 1.
    fn copies(&self, partition: u16, from: u16, to: u16) -> i8 {
        let origin = &self.origin[usize::from(partition)];
        i8::from(!origin.contains(&to)) - i8::from(!origin.contains(&from))
    }

    /// The number of the partition's replicas, without `but`, that do not share a partition with `node` yet.
    fn new_neighbours(&self, partition: usize, but: Option<u16>, node: u16) -> usize {
        let meets = &self.meetings[usize::from(node) * self.shares.len()..][..self.shares.len()];
        let others = self.rows[partition].iter().filter(|&&other| Some(other) != but);
        others.filter(|&&other| meets[usize::from(other)] == 0).count()
    }
}

/// Puts the replicas that stayed back into their previous places, and the new replicas into the gaps. If the number of
/// replicas has changed, only the order of the replicas that stayed is kept.
fn restore_places(row: &mut Replicas, previous: &[Option<u16>]) {
    if row.len() != previous.len() {
        row.sort_by_key(|node| previous.iter().position(|place| *place == Some(*node)).unwrap_or(previous.len()));
        return;
    }
    let stayed = |node: &u16| previous.contains(&Some(*node));
    let (now, mut new) = (row.clone(), row.clone().into_iter().filter(|node| !stayed(node)));
    for (place, before) in row.iter_mut().zip(previous) {
        let before = before.filter(|node| now.contains(node));
        *place = before.or_else(|| new.next()).expect("invariant: as many new owners as gaps");
    }
}

impl UnitExchange for Table<'_> {
    fn shares(&self) -> &[Share] {
        &self.shares
    }

    fn load(&self, node: u16) -> usize {
        self.held[usize::from(node)].len()
    }

    fn possible(&self, from: u16, to: u16) -> bool {
        self.held[usize::from(from)].iter().any(|&p| self.permits(p, from, to))
    }

    /// Chooses the partition that adds the fewest copies, then the fewest neighbours.
    fn best(&self, from: u16, to: u16) -> Option<u16> {
        let held = self.held[usize::from(from)].iter().copied();
        held.filter(|&p| self.permits(p, from, to))
            .min_by_key(|&p| (self.copies(p, from, to), self.new_neighbours(p.into(), Some(from), to), p))
    }

    fn hand_over(&mut self, partition: u16, from: u16, to: u16) {
        let index = usize::from(partition);
        let place = self.rows[index].iter().position(|&replica| replica == from);
        self.remove(index, from);
        self.add(index, to);
        if let Some(place) = place {
            self.rows[index][place..].rotate_right(1);
        }
    }
}
