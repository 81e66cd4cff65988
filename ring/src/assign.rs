//! The assignment function: computes the next table from the members and the previous table.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::balance::balance;
use crate::layout::Member;
use crate::order;
use crate::share::{ROUNDING_TOLERANCE, Share, ZoneRules, shares};
use crate::table::{Replicas, Table};

/// A cluster is small up to this many members per replica. There, every node may share partitions with every other.
const SMALL_CLUSTER: usize = 4;

/// Number of deals in a founding layout, see [`deal`]. Each deal gives a node about 2 (N − 1) neighbours. With one
/// deal, the load of these few would grow a lot when the node fails.
const DEALS: usize = 2;

/// Number of deals in a small cluster, where the number of members limits the neighbours anyway.
const DEALS_SMALL: usize = 8;

/// The table of a founding layout. `members` are sorted by id. Each partition gets min(`n`, members) replicas.
pub(crate) fn bootstrap(members: &[Member], partitions: usize, n: usize) -> Vec<Replicas> {
    let rules = ZoneRules::new(members, n.min(members.len()));
    let shares = shares(members, &rules, partitions);
    let rows = deal(members, &rules, &shares, partitions);
    finish(Table::new(&rules, shares, rows))
}

/// The table after a change of members. `previous` holds the replicas of each partition as indexes into the new
/// `members`, and `None` for a node that left.
pub(crate) fn succeed(members: &[Member], previous: &[Vec<Option<u16>>], n: usize) -> Vec<Replicas> {
    let mut rules = ZoneRules::new(members, n.min(members.len()));
    let shares = shares(members, &rules, previous.len());
    rules.tighten(&shares, previous.len());
    let survivors: Vec<Replicas> = previous.iter().map(|row| row.iter().flatten().copied().collect()).collect();
    let mut table = Table::new(&rules, shares, survivors);
    table.drop_disallowed();
    table.refill(previous);
    // First use only exchanges without an extra copy: a place that is refilled anyway can go to another node.
    table.permit_copies(false);
    balance(&mut table);
    table.permit_copies(true);
    finish(table)
}

/// Balances a table whose rows are complete and allowed, and orders the replicas in each row.
fn finish(mut table: Table) -> Vec<Replicas> {
    balance(&mut table);
    let (rules, mut rows) = table.into_rows();
    order::spread(rules, &mut rows);
    rows
}

/// Deals the replicas to the partitions by McNaughton's wrap-around rule. Each member's replicas form one run in a
/// line, and the members of a zone are adjacent. The line is cut into `width` rows of equal length, one below the
/// other. Each column is a partition. A run is never longer than a row, so a node is in a column at most once, and the
/// run of a zone covers each column as often as the rules allow. Nodes share partitions only where their runs overlap,
/// so each node has few neighbours.
///
/// The partitions are split into several such deals, each with another order of the members.
fn deal(members: &[Member], rules: &ZoneRules, shares: &[Share], partitions: usize) -> Vec<Replicas> {
    let small = members.len() <= SMALL_CLUSTER * rules.width();
    // Both numbers are powers of two, so all deals have the same size.
    let deals = if small { DEALS_SMALL } else { DEALS }.min(partitions);
    let length = partitions / deals;
    let line = replicas_in_line(rules, shares, partitions);
    let mut rows = Vec::with_capacity(partitions);
    for turn in 0..deals {
        // Take every `deals`-th replica: each deal gets its part of every node and zone, rounded up or down.
        let mut dealt: Vec<u16> = line.iter().skip(turn).step_by(deals).copied().collect();
        dealt.sort_by_cached_key(|&node| {
            let member = &members[usize::from(node)];
            let zone = xxh3_64_with_seed(member.zone.as_bytes(), turn as u64);
            (zone, rules.zone_of(node), xxh3_64_with_seed(&member.id.0.to_be_bytes(), turn as u64), node)
        });
        for column in 0..length {
            let mut row: Replicas = (0..rules.width()).map(|level| dealt[level * length + column]).collect();
            // A run lies in one row of the line. Without this rotation its node would always have the same place.
            row.rotate_left(column % rules.width());
            rows.push(row);
        }
    }
    rows
}

/// All replicas, zone by zone and node by node. Each node appears as often as its share says. Rounding the running
/// total of the fractions keeps every node and every zone within one of its exact share.
fn replicas_in_line(rules: &ZoneRules, shares: &[Share], partitions: usize) -> Vec<u16> {
    let mut nodes: Vec<u16> = (0..shares.len() as u16).collect();
    nodes.sort_by_key(|&node| rules.zone_of(node));
    let mut line = Vec::with_capacity(rules.width() * partitions);
    let (mut fractions, mut rounded_up) = (0.0, 0);
    for node in nodes {
        let share = &shares[usize::from(node)];
        fractions += share.fraction();
        // The tolerance rounds every half the same way, despite floating-point errors in the sum.
        let extra = (fractions + 0.5 + ROUNDING_TOLERANCE).floor() as usize - rounded_up;
        rounded_up += extra;
        line.extend(std::iter::repeat_n(node, share.floor + extra));
    }
    line
}
