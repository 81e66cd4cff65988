//! Measures how many seconds each other region is behind this node, for the status of the cluster.
//!
//! A region's lag is the age of the oldest write that one of its members has missed. While a region is *away*, which
//! means that it does not respond or has no member that is up, its lag is at least the duration of that outage.

use std::collections::BTreeMap;

use rondo_api::reports::Lags;
use rondo_coordinator::Now;
use rondo_ring::{Liveness, NodeId, View};

/// For each region that is away, when its outage began.
#[derive(Default)]
pub(super) struct Outages(BTreeMap<String, Now>);

impl Outages {
    /// The lag of each other region that has replica slots. Must be called every second, to notice when outages begin.
    ///
    /// `missed_ages` has the age of the oldest write that each node has missed, in seconds. `silent` has the regions
    /// that do not respond to this node.
    pub(super) fn lags(
        &mut self,
        view: &View,
        missed_ages: &BTreeMap<NodeId, u64>,
        silent: &[String],
        now: Now,
    ) -> Lags {
        let topology = view.topology();
        let own_region = view.region(view.this());
        // The outages that continue are put back below, so those that have ended are forgotten.
        let earlier_outages = std::mem::take(&mut self.0);

        let mut lags = Lags::new();
        // `places` yields each region with its number of replica slots.
        for (region, _) in topology.places().iter() {
            if own_region == Some(region) {
                continue;
            }

            let members = || topology.members_in(region).map(|member| member.id);
            let is_silent = silent.iter().any(|name| name == region);
            let is_away = is_silent || members().all(|node| view.liveness(node) != Liveness::Up);

            // A region that is away lags even if it has missed no write, because its own writes do not arrive here.
            let mut lag_seconds = 0;
            if is_away {
                let since = earlier_outages.get(region).copied().unwrap_or(now);
                self.0.insert(region.into(), since);
                lag_seconds = now.saturating_sub(since).as_secs();
            }

            for node in members() {
                // A single member that is down does not make its region lag, because the others there have the writes.
                if !is_away && view.liveness(node) == Liveness::Down {
                    continue;
                }
                if let Some(age) = missed_ages.get(&node) {
                    lag_seconds = lag_seconds.max(*age);
                }
            }

            lags.insert(region.into(), lag_seconds);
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
