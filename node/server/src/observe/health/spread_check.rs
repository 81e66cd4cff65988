//! Warns, in the cluster's status, of regions that store no data, and of buckets that are stored in only one of several
//! regions.
//!
//! The topology assigns *replica slots*, which it calls `places`, to the regions in order. A bucket uses the first N
//! slots. Suppose that eu has the first three slots, us has the next three, and asia has none:
//!
//! - The members in asia store nothing (`RegionUnused`).
//! - A bucket with N=3 has all its replicas in eu (`OnlyOneRegion`). It needs at least N=4 to reach us.

use rondo_coordinator::Conversion;
use rondo_ring::topology::Role;
use rondo_ring::{Topology, View};

use crate::observe::health::Observer;
use crate::problem::Problem;

pub(super) fn problems(observer: &Observer<'_>, view: &View) -> Vec<Problem> {
    let topology = view.topology();

    let mut problems = Vec::new();
    for region in topology.regions() {
        problems.extend(region_without_slots(topology, region));
    }
    problems.extend(buckets_in_one_region(observer, topology));
    problems
}

/// Names the members that store nothing because their region has no replica slots.
fn region_without_slots(topology: &Topology, region: &str) -> Option<Problem> {
    if topology.places().of(region) > 0 {
        return None;
    }

    // Members that are leaving or lost are not meant to store anything.
    let staying = topology.members_in(region).filter(|member| member.role == Role::Normal);
    let mut members = Vec::from_iter(staying.map(|member| member.name.clone()));
    if members.is_empty() {
        return None;
    }

    members.sort_unstable();
    Some(Problem::RegionUnused { region: region.into(), members })
}

/// Names the buckets with data whose replicas are all in the first region, although there are other regions.
fn buckets_in_one_region(observer: &Observer<'_>, topology: &Topology) -> Option<Problem> {
    let slots = topology.places();
    // The default properties of buckets, with the history of their changes.
    let defaults = observer.buckets.current_defaults();
    let first_region = slots.first()?;

    // `slots.iter()` yields each region that has slots once. `are_chosen_for` is true if the default N reaches a second
    // region, or if an operator has set it while all these regions already had slots. The operator has then decided
    // where buckets are kept, and needs no warning.
    let has_several_regions = slots.iter().len() > 1;
    if !has_several_regions || defaults.are_chosen_for(slots) {
        return None;
    }

    // The buckets in which members have reported data.
    let known_data = observer.regions.data();
    let mut buckets = Vec::new();
    for name in known_data.buckets() {
        // A staging bucket is a hidden, temporary copy of a bucket whose mode or N is being changed.
        if Conversion::is_staging_bucket(name) {
            continue;
        }

        let n = observer.buckets.get(name).n;
        let region_count = slots.of_bucket(n).iter().len();
        if region_count == 1 {
            buckets.push(String::from(name));
        }
    }
    if buckets.is_empty() {
        return None;
    }

    let default_n = defaults.bucket().n.get();
    Some(Problem::OnlyOneRegion { region: first_region.into(), buckets, default_n })
}
