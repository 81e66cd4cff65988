//! Finds regions that protect less than an operator would think.

use rondo_api::{Advice, Check};
use rondo_ring::topology::Role;
use rondo_ring::{Topology, View};

use crate::observe::health::Observer;

/// The findings. `is_shown` selects the buckets that may be named.
pub(super) fn advice(observer: &Observer<'_>, view: &View, is_shown: impl Fn(&str) -> bool) -> Vec<Advice> {
    let topology = view.topology();
    let unused = topology.regions().into_iter().filter_map(|region| without_places(topology, region));
    unused.chain(in_one_region(observer, topology, is_shown)).collect()
}

fn without_places(topology: &Topology, region: &str) -> Option<Advice> {
    let idle = topology.members_in(region).filter(|it| it.role == Role::Normal && topology.places().of(region) == 0);
    let mut names = Vec::from_iter(idle.map(|member| member.name.as_str()));
    names.sort_unstable();
    let problem = format!("region {region} has no replica slots, so nothing is stored on {}", names.join(", "));
    let remedy = format!(
        "To store replicas there: rondo spread. If the region is no longer needed or its name is a mistake, have each \
         of its members leave: rondo leave {}",
        names.first()?
    );
    Some(Check::Regions.advice(problem, remedy))
}

/// Names the buckets with data that only the first region has, until an operator has chosen the default N.
fn in_one_region(observer: &Observer<'_>, topology: &Topology, is_shown: impl Fn(&str) -> bool) -> Option<Advice> {
    let (places, defaults) = (topology.places(), observer.buckets.chosen());
    let first = places.first().filter(|_| places.iter().len() > 1 && !defaults.are_chosen_for(places))?;
    let known = observer.regions.data();
    let alone =
        known.buckets().into_iter().filter(|name| places.of_bucket(observer.buckets.get(name).n).iter().len() == 1);
    let (mut names, hidden): (Vec<_>, Vec<_>) = alone.partition(|name| is_shown(name));
    names.extend((!hidden.is_empty()).then_some("buckets that this access token may not see"));
    let problem = format!("only region {first} has replicas of {}", names.join(", "));
    let remedy = format!(
        "If {first} is lost, so is this data. To keep replicas in every region: rondo spread. To leave it as it is: \
         rondo bucket defaults n={}",
        defaults.bucket().n.get()
    );
    (!names.is_empty()).then(|| Check::Regions.advice(problem, remedy))
}
