//! The round trips of gossip to each member. Gossip reaches every member in turn, also in a cluster without clients.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_ring::NodeId;

/// The number of round trips that are kept of each member. Their median hides one that had to open a connection.
const KEPT_MAX: usize = 5;

/// The last round trips to each member, in µs.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips(Mutex<BTreeMap<NodeId, VecDeque<u32>>>);

impl RoundTrips {
    /// Notes the time in which a node has answered.
    pub(crate) fn note(&self, node: NodeId, took: Duration) {
        let mut all = self.0.lock();
        let kept = all.entry(node).or_default();
        kept.push_front(u32::try_from(took.as_micros()).unwrap_or(u32::MAX));
        kept.truncate(KEPT_MAX);
    }

    /// Forgets the nodes that are no members.
    pub(crate) fn retain(&self, is_member: impl Fn(NodeId) -> bool) {
        self.0.lock().retain(|node, _| is_member(*node));
    }

    /// The median of the last round trips to a node, in µs.
    pub(super) fn median_us(&self, node: NodeId) -> Option<u32> {
        let mut kept = Vec::from(self.0.lock().get(&node)?.clone());
        kept.sort_unstable();
        kept.get((kept.len() - 1) / 2).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_is_that_of_the_last_round_trips() {
        let (trips, node) = (RoundTrips::default(), NodeId(1));
        for took_us in [1, 1, 1, 1, 300, 90_000, 100, 200, 400] {
            trips.note(node, Duration::from_micros(took_us));
        }
        assert_eq!((trips.median_us(node), trips.median_us(NodeId(2))), (Some(300), None));
        trips.retain(|member| member != node);
        assert_eq!(trips.median_us(node), None);
    }
}
