//! The fewest copies that any layout can cost, as a minimum-cost flow from the partitions through the zones to the members.

use std::collections::BTreeMap;

use crate::common::partitions;
use rondo_ring::Layout;

const SOURCE: usize = 0;
const SINK: usize = 1;

struct Edge {
    from: usize,
    to: usize,
    room: usize,
    cost: i32,
}

/// The copies for the cheapest layout that keeps R1 and R2, and gives each member as many partitions as `after`.
pub(crate) fn fewest_copies(before: &Layout, after: &Layout) -> usize {
    let (mut edges, mut vertices, mut zones) = (Vec::new(), SINK + 1.., BTreeMap::<_, Vec<_>>::new());
    let mut connect = |from, to, room, cost| {
        edges.extend([Edge { from, to, room, cost }, Edge { from: to, to: from, room: 0, cost: -cost }]);
    };
    for (member, vertex) in after.members().iter().zip(&mut vertices) {
        zones.entry(&member.zone).or_default().push((member.id, vertex));
        connect(vertex, SINK, after.owned_partitions(member.id), 0);
    }
    for partition in partitions(after) {
        let (width, spare) = (after.replicas(partition).len(), vertices.next().expect("the range has no end"));
        let filled = |level| zones.values().map(|zone| zone.len().min(level)).sum::<usize>();
        let level = (0..=width).rfind(|level| filled(*level) <= width).expect("level 0 always fits");
        connect(SOURCE, spare, width - filled(level), 0);
        for (members, zone) in zones.values().zip(&mut vertices) {
            connect(SOURCE, zone, members.len().min(level), 0);
            connect(spare, zone, 1, 0);
            for (id, member) in members {
                connect(zone, *member, 1, (!before.replicas(partition).contains(id)).into());
            }
        }
    }
    std::iter::from_fn(|| send_one(&mut edges, vertices.start)).sum::<i32>() as usize
}

/// Sends one unit along the cheapest path that has room (Bellman-Ford), and returns its cost.
fn send_one(edges: &mut [Edge], vertices: usize) -> Option<i32> {
    let mut reached = vec![None; vertices];
    reached[SOURCE] = Some((0, 0));
    let mut has_changed = true;
    while std::mem::take(&mut has_changed) {
        for (index, edge) in edges.iter().enumerate().filter(|(_, edge)| edge.room > 0) {
            let Some((cost, _)) = reached[edge.from] else { continue };
            if reached[edge.to].is_none_or(|(known, _)| cost + edge.cost < known) {
                (reached[edge.to], has_changed) = (Some((cost + edge.cost, index)), true);
            }
        }
    }
    let mut vertex = SINK;
    while vertex != SOURCE {
        let (_, index) = reached[vertex]?;
        edges[index].room -= 1;
        edges[index ^ 1].room += 1;
        vertex = edges[index].from;
    }
    reached[SINK].map(|(cost, _)| cost)
}
