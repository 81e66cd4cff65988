//! The regions in the status of the cluster.

use std::collections::BTreeMap;

use rondo_api::reports::Findings;
use rondo_api::{Advice, Check, Region};
use rondo_ring::{NodeId, View};

use crate::routes::cluster::is_serving;

/// A region that lags by more seconds needs attention.
const LAG_SECONDS_MAX: u64 = 60;

/// Each region, with the greatest lag that a member reports.
pub(super) fn shown(view: &View, findings: &BTreeMap<NodeId, Findings>) -> Vec<Region> {
    let topology = view.topology();
    let region = |name: &str| Region {
        name: name.into(),
        places: topology.places().of(name),
        members: topology.members_in(name).count(),
        up: topology.members_in(name).filter(|member| is_serving(view, member.id)).count(),
        lag_seconds: findings.values().filter_map(|found| found.lags.get(name).copied()).max().unwrap_or(0),
    };
    topology.regions().into_iter().map(region).collect()
}

/// What is wrong with a region as a whole.
pub(super) fn advice(Region { name, places, members, up, lag_seconds }: &Region) -> Option<Advice> {
    Some(if *up == 0 {
        let remedy = format!(
            "It catches up once it is back. If it is lost for good, and all its nodes are off: rondo recover --lost {name}"
        );
        Check::Member.advice(format!("region {name} is out of reach"), remedy)
    } else if *members < usize::from(*places) {
        let remedy =
            format!("Start nodes with --region {name}. Until then, later regions fill in as far as they have places");
        Check::Owners.advice(format!("region {name} has members for only {members} of its {places} places"), remedy)
    } else if *lag_seconds > LAG_SECONDS_MAX {
        let remedy =
            "After an outage this ends by itself. Otherwise the link is too slow: rondo hints counts what waits";
        Check::Hints.advice(format!("region {name} lags by more than {LAG_SECONDS_MAX} s"), remedy)
    } else {
        return None;
    })
}
