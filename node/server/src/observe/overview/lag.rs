//! How far the other regions are behind this node.

use std::collections::BTreeMap;

use rondo_api::reports::Lags;
use rondo_coordinator::Now;
use rondo_ring::{Liveness, NodeId, View};

/// Since when no member of a region has been up.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<String, Now>);

impl Outages {
    /// The lag of each other region with places. Must be called every second. `waited` has the age of the oldest write that
    /// each node has missed, in seconds. The `silent` regions do not answer this node.
    ///
    /// A region out of reach lags also without hints, because its own writes do not arrive. A single member that is down does
    /// not make its region lag: the others there have the writes.
    pub(super) fn lags(&mut self, view: &View, waited: &BTreeMap<NodeId, u64>, silent: &[String], now: Now) -> Lags {
        let (topology, before) = (view.topology(), std::mem::take(&mut self.0));
        let mut lags = Lags::new();
        for (region, _) in topology.places().iter().filter(|(region, _)| view.region(view.this()) != Some(region)) {
            let members = || topology.members_in(region).map(|member| member.id);
            let is_away =
                silent.iter().any(|it| it == region) || members().all(|node| view.liveness(node) != Liveness::Up);
            let since = is_away.then(|| before.get(region).copied().unwrap_or(now));
            self.0.extend(since.map(|since| (region.into(), since)));
            let awaited = members().filter(|&node| is_away || view.liveness(node) != Liveness::Down);
            let ages = awaited.filter_map(|node| waited.get(&node).copied());
            let away = since.map_or(0, |since| now.saturating_sub(since).as_secs());
            lags.insert(region.into(), ages.fold(away, u64::max));
        }
        lags
    }
}

#[cfg(test)]
mod tests {
    use rondo_ring::{Layout, Member, PartitionCount, ReplicationFactor};

    use super::*;

    #[test]
    fn a_region_lags_while_it_is_away_and_until_its_hints_have_arrived() {
        let member = |id| Member { id: NodeId(id), zone: if id <= 2 { "eu/a" } else { "us/a" }.into(), weight: 1 };
        let (partitions, n) = (PartitionCount::new(4).unwrap(), ReplicationFactor::new(4).unwrap());
        let layout = Layout::bootstrap((1..=4).map(member).collect(), partitions, n).unwrap();
        let mut outages = Outages::default();
        let mut lag = |at, down: &[u128], hint_for_4: Option<u64>| {
            let liveness = |node: NodeId| if down.contains(&node.0) { Liveness::Down } else { Liveness::Up };
            let view = View::of_layout(NodeId(1), layout.clone().into(), liveness);
            let waited = hint_for_4.into_iter().map(|age| (NodeId(4), age)).collect();
            outages.lags(&view, &waited, &[], Now::from_secs(at))["us"]
        };
        assert_eq!(lag(10, &[4], Some(9)), 0, "the other member has the write");
        assert_eq!([lag(20, &[3, 4], None), lag(50, &[3, 4], None), lag(51, &[3, 4], Some(33))], [0, 30, 33]);
        assert_eq!([lag(52, &[], Some(34)), lag(53, &[], None), lag(90, &[3, 4], None)], [34, 0, 0]);
    }
}
