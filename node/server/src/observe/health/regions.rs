//! Describes the regions in the status of the cluster, and finds the broken links between them.
//!
//! Gossip considers a region up as long as any other region reaches it, so gossip does not show that two regions have
//! lost contact with each other. Instead, each member reports which regions do not respond to it, and [`RegionLinks`]
//! combines those reports.
//!
//! Such a report is a `Reach`. It arrives with the member's `OwnFindings`, the results of the checks that it makes of
//! itself. A region's *lag* is the number of seconds by which it is behind a member of another region, and its `places`
//! are its replica slots.

use std::collections::{BTreeMap, BTreeSet};

use rondo_api::Region;
use rondo_api::reports::Reach;
use rondo_ring::{NodeId, View};

use crate::observe::health::{OwnFindings, is_serving};
use crate::problem::Problem;

/// A region needs attention if it lags behind the others by more than this many seconds.
const LAG_SECONDS_MAX: u64 = 60;

/// Which regions can reach each other, according to their members.
#[derive(Default)]
pub(super) struct RegionLinks {
    /// The pairs of regions that cannot reach each other, although neither is down. Each pair is in alphabetical order.
    broken: BTreeSet<(String, String)>,
    /// The regions that respond to at least one other region.
    reached: BTreeSet<String>,
}

impl RegionLinks {
    /// A link is broken if, at one of its ends, all members that have reported say that the other end is silent.
    pub(super) fn of(view: &View, findings: &BTreeMap<NodeId, OwnFindings>) -> Self {
        let topology = view.topology();
        let mut regions_up = topology.regions();
        regions_up.retain(|region| topology.members_in(region).any(|member| is_serving(view, member.id)));

        let mut links = Self::default();
        for &from in &regions_up {
            let members = topology.members_in(from);
            let reports: Vec<&Reach> = members.filter_map(|member| findings.get(&member.id)?.reach.as_ref()).collect();
            if reports.is_empty() {
                continue;
            }

            for &to in regions_up.iter().filter(|to| **to != from) {
                let is_silent = reports.iter().all(|reach| reach.silent_regions.iter().any(|silent| silent == to));
                if is_silent {
                    links.broken.insert((from.min(to).into(), from.max(to).into()));
                } else {
                    links.reached.insert(to.into());
                }
            }
        }
        links
    }

    pub(super) fn is_any_broken(&self) -> bool {
        !self.broken.is_empty()
    }

    pub(super) fn is_broken(&self, one: &str, other: &str) -> bool {
        self.broken.iter().any(|(first, second)| first == one.min(other) && second == one.max(other))
    }

    /// Whether the link from this node's region to a member is broken, while other regions still reach the member.
    pub(super) fn is_reached_only_by_others(&self, view: &View, node: NodeId) -> bool {
        let Some(own_region) = view.region(view.this()) else { return false };
        let Some(its_region) = view.region(node) else { return false };

        self.is_broken(own_region, its_region) && self.reached.contains(its_region)
    }

    pub(super) fn problems(&self) -> impl Iterator<Item = Problem> {
        self.broken.iter().cloned().map(|(one, other)| Problem::LinkDown { one, other })
    }
}

/// The status of each region. Its lag is the greatest that any member reports for it.
pub(super) fn statuses(view: &View, findings: &BTreeMap<NodeId, OwnFindings>) -> Vec<Region> {
    let topology = view.topology();

    let mut statuses = Vec::new();
    for name in topology.regions() {
        let reported_lags = findings.values().filter_map(|found| found.lags.get(name).copied());
        statuses.push(Region {
            name: name.into(),
            places: topology.places().of(name),
            members: topology.members_in(name).count(),
            up: topology.members_in(name).filter(|member| is_serving(view, member.id)).count(),
            lag_seconds: reported_lags.max().unwrap_or(0),
        });
    }
    statuses
}

/// What is wrong with a region as a whole.
pub(super) fn problem(status: &Region) -> Option<Problem> {
    let region = status.name.clone();
    let slots = status.places;

    if status.up == 0 {
        Some(Problem::RegionDown { region })
    } else if status.members < usize::from(slots) {
        Some(Problem::RegionTooSmall { region, members: status.members, slots })
    } else if status.lag_seconds > LAG_SECONDS_MAX {
        Some(Problem::RegionLags { region, seconds_max: LAG_SECONDS_MAX })
    } else {
        None
    }
}
