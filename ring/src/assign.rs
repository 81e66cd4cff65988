//! Chooses the replicas of every partition, for a new cluster or after a change of members. `blocks.rs` calls it once
//! for each region, or once for a cluster without regions.
//!
//! The result is a *table* with one *row* for each partition. A row lists the replicas as indexes into the members, and
//! its *width* is min(N, members). A table is computed in four steps:
//!
//! 1. `share.rs` computes each member's *share*: the number of partitions that it should store.
//! 2. The rows get their first replicas. A new cluster deals them out like cards. A later table keeps the previous
//!    replicas where it can, and fills the gaps.
//! 3. `balance.rs` moves replicas from nodes above their share to nodes below it.
//! 4. `order.rs` orders the replicas within each row.
//!
//! Two nodes that share a partition are *neighbours*. If both fail, some keys lose their quorum, so each node should
//! have few neighbours (invariant R7 in `lib.rs`).
//!
//! The *zone rules* say how many replicas of a row each zone may have, so that they are spread as evenly as the sizes
//! of the zones allow. With N = 3 and two large zones, each has at least 1 and at most 2. A *slot* is one position in a
//! row.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::balance::balance;
use crate::layout::Member;
use crate::order;
use crate::share::{ROUNDING_TOLERANCE, Share, ZoneRules, shares};
use crate::table::{Replicas, Table};

/// A cluster is small up to this many members per replica. There, every node may share partitions with every other.
const SMALL_CLUSTER: usize = 4;

/// The number of [deals](deal) in a new cluster's table. A deal assigns a part of the partitions, and gives a node
/// about 2 (N − 1) neighbours. With only one deal, these few would take all of the node's load when it fails.
const DEALS: usize = 2;

/// The number of deals in a small cluster, where the number of members limits the neighbours anyway.
const DEALS_SMALL: usize = 8;

/// The table of a new cluster. `members` are sorted by id. Each partition gets min(`n`, members) replicas.
pub(crate) fn bootstrap(members: &[Member], partitions: usize, n: usize) -> Vec<Replicas> {
    let rules = ZoneRules::new(members, n.min(members.len()));
    let shares = shares(members, &rules, partitions);
    let rows = deal(members, &rules, &shares, partitions);
    balance_and_order(Table::new(&rules, shares, rows))
}

/// The table after a change of members. `previous` holds the replicas of each partition as indexes into the new
/// `members`, and `None` for a node that left.
pub(crate) fn successor(members: &[Member], previous: &[Vec<Option<u16>>], n: usize) -> Vec<Replicas> {
    let partitions = previous.len();
    let mut rules = ZoneRules::new(members, n.min(members.len()));
    let shares = shares(members, &rules, partitions);
    // The shares may leave a zone no choice. If it may have 1 or 2 replicas of each of 64 partitions, and its shares
    // add up to 128, every row must have 2 there. `tighten` narrows the rules to say so.
    rules.tighten(&shares, partitions);

    let survivors: Vec<Replicas> = previous.iter().map(|row| row.iter().flatten().copied().collect()).collect();
    let mut table = Table::new(&rules, shares, survivors);
    // Remove the replicas that break the new rules, and then fill their slots and those of the nodes that left.
    table.drop_disallowed();
    table.fill_free_slots(previous);

    // A node that gets a partition has to copy its data, so balancing has two passes. The first may only reassign the
    // slots that have just been filled, whose data must be copied anyway. The second removes the remaining imbalance by
    // moving other replicas too.
    table.forbid_extra_copies();
    balance(&mut table);

    table.permit_extra_copies();
    balance_and_order(table)
}

/// Balances a table whose rows are complete and obey the zone rules, and orders the replicas in each row.
fn balance_and_order(mut table: Table) -> Vec<Replicas> {
    balance(&mut table);

    let (rules, mut rows) = table.into_rows();
    order::spread(rules, &mut rows);
    rows
}

/// Deals the replicas to the partitions by McNaughton's wrap-around rule (1959).
///
/// All replicas are laid out in a line. Each member's replicas form one run, and the members of a zone are adjacent.
/// The line is cut into `width` strips of equal length, one below the other, and each column is a partition. For four
/// equal nodes, four partitions and N = 3:
///
/// ```text
/// a a a b
/// b b c c
/// c d d d
/// ```
///
/// A run is never longer than a strip, so a node is in a column at most once, and the run of a zone covers each column
/// as often as the rules allow. Nodes share partitions only where their runs overlap, so each node has few neighbours.
///
/// The partitions are split into several such deals, each with another order of the members.
fn deal(members: &[Member], rules: &ZoneRules, shares: &[Share], partitions: usize) -> Vec<Replicas> {
    let is_small = members.len() <= SMALL_CLUSTER * rules.width();
    let deals_wanted = if is_small { DEALS_SMALL } else { DEALS };
    let deals = deals_wanted.min(partitions);

    // `partitions` and `deals` are powers of two, so all deals have the same size.
    let strip_length = partitions / deals;
    let line = replicas_in_line(rules, shares, partitions);

    let mut rows = Vec::with_capacity(partitions);
    for deal in 0..deals {
        // Take every `deals`-th replica, so that each deal gets its part of every node and zone, rounded up or down.
        // With two deals, the line `a a a a b b` gives `a a b` to each.
        let mut dealt: Vec<u16> = line.iter().skip(deal).step_by(deals).copied().collect();
        shuffle_runs(&mut dealt, members, rules, deal as u64);

        for column in 0..strip_length {
            let mut row: Replicas = (0..rules.width()).map(|strip| dealt[strip * strip_length + column]).collect();

            // A run touches at most two strips. Without this rotation, its node would always be at the same one or two
            // positions in its rows: in the diagram, `a` would always be first.
            row.rotate_left(column % rules.width());
            rows.push(row);
        }
    }
    rows
}

/// Puts the zones, and the nodes within each zone, into an order that depends on `seed`. The replicas of a node, and
/// the nodes of a zone, stay together.
fn shuffle_runs(line: &mut [u16], members: &[Member], rules: &ZoneRules, seed: u64) {
    line.sort_by_cached_key(|&node| {
        let member = &members[usize::from(node)];
        let zone_hash = xxh3_64_with_seed(member.zone.as_bytes(), seed);
        let node_hash = xxh3_64_with_seed(&member.id.0.to_be_bytes(), seed);
        (zone_hash, rules.zone_of(node), node_hash, node)
    });
}

/// All replicas, zone by zone and node by node. Each node appears as often as its share says.
///
/// Shares are seldom whole numbers. Rounding the running total of their fractions keeps every node and every zone less
/// than one replica from its exact share. For example, three shares of 1⅓ become 1, 2 and 1.
fn replicas_in_line(rules: &ZoneRules, shares: &[Share], partitions: usize) -> Vec<u16> {
    let mut nodes: Vec<u16> = (0..shares.len() as u16).collect();
    nodes.sort_by_key(|&node| rules.zone_of(node));

    let mut line = Vec::with_capacity(rules.width() * partitions);
    let mut fractions = 0.0;
    let mut extras_so_far = 0;
    for node in nodes {
        let share = &shares[usize::from(node)];
        fractions += share.fraction();

        // The tolerance rounds every half the same way, despite floating-point errors in the sum.
        let extras_due = (fractions + 0.5 + ROUNDING_TOLERANCE).floor() as usize;
        let extra = extras_due - extras_so_far;
        extras_so_far = extras_due;

        line.extend(std::iter::repeat_n(node, share.floor + extra));
    }
    line
}
