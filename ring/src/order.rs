//! The order of the replicas in each row. The first replica coordinates forwarded writes, and a bucket with a smaller N
//! uses only the first replicas of the row.

use crate::balance::{UnitExchange, balance};
use crate::share::{Share, ZoneRules};
use crate::table::Replicas;

/// Orders the replicas so that each node has each place (first, second, …) in an equal part of its partitions, and so
/// that the first replicas of a row are in as many zones as possible. The set of replicas of a row stays the same, and
/// their order changes only where it must.
pub(crate) fn spread(rules: &ZoneRules, rows: &mut [Replicas]) {
    for place in 0..rules.width().saturating_sub(1) {
        let mut level = Level::new(rules, rows, place);
        balance(&mut level);
    }
}

/// One place of the order while it is balanced. The places before it are final.
struct Level<'a> {
    rules: &'a ZoneRules,
    rows: &'a mut [Replicas],
    place: usize,
    shares: Vec<Share>,
    /// Per node, the partitions in which it has this place.
    held: Vec<Vec<u16>>,
}

impl<'a> Level<'a> {
    fn new(rules: &'a ZoneRules, rows: &'a mut [Replicas], place: usize) -> Self {
        let mut left = vec![0_usize; rules.members()];
        let mut held = vec![Vec::new(); rules.members()];
        for (partition, row) in rows.iter_mut().enumerate() {
            let best = (place..row.len()).find(|&at| eligible(rules, row, place, at)).unwrap_or(place);
            row[place..=best].rotate_right(1);
            held[usize::from(row[place])].push(partition as u16);
            row[place..].iter().for_each(|&node| left[usize::from(node)] += 1);
        }
        let places = rules.width() - place;
        let shares = left.into_iter().map(|left| Share::part(left, places)).collect();
        Self { rules, rows, place, shares, held }
    }

    /// The partitions in which `to` can take this place from `from`, each with the current place of `to`.
    fn candidates(&self, from: u16, to: u16) -> impl Iterator<Item = (usize, u16)> {
        self.held[usize::from(from)].iter().filter_map(move |&partition| {
            let row = &self.rows[usize::from(partition)];
            let at = row.iter().position(|&node| node == to)?;
            (at > self.place && eligible(self.rules, row, self.place, at)).then_some((at, partition))
        })
    }
}

/// Whether the replica at `at` may take `place`: no other remaining replica has a zone that is rarer before it.
fn eligible(rules: &ZoneRules, row: &[u16], place: usize, at: usize) -> bool {
    let (settled, left) = row.split_at(place);
    let seen = |node: u16| settled.iter().filter(|&&other| rules.zone_of(other) == rules.zone_of(node)).count();
    left.iter().all(|&other| seen(row[at]) <= seen(other))
}

impl UnitExchange for Level<'_> {
    fn shares(&self) -> &[Share] {
        &self.shares
    }

    fn load(&self, node: u16) -> usize {
        self.held[usize::from(node)].len()
    }

    fn possible(&self, from: u16, to: u16) -> bool {
        self.candidates(from, to).next().is_some()
    }

    /// Chooses a partition in which `to` already has the earliest place.
    fn best(&self, from: u16, to: u16) -> Option<u16> {
        self.candidates(from, to).min().map(|(_, partition)| partition)
    }

    fn hand_over(&mut self, partition: u16, from: u16, to: u16) {
        let row = &mut self.rows[usize::from(partition)];
        if let Some(at) = row.iter().position(|&node| node == to) {
            row.swap(self.place, at);
        }
        self.held[usize::from(from)].retain(|&held| held != partition);
        self.held[usize::from(to)].push(partition);
    }
}
