//! Finds regions that protect less than an operator would think.

use rondo_coordinator::Conversion;
use rondo_ring::topology::Role;
use rondo_ring::{Topology, View};

use crate::observe::health::Observer;
use crate::problem::Problem;

pub(super) fn problems(observer: &Observer<'_>, view: &View) -> Vec<Problem> {
    let topology = view.topology();
    let unused = topology.regions().into_iter().filter_map(|region| without_places(topology, region));
    unused.chain(in_one_region(observer, topology)).collect()
}

fn without_places(topology: &Topology, region: &str) -> Option<Problem> {
    let idle = topology.members_in(region).filter(|it| it.role == Role::Normal && topology.places().of(region) == 0);
    let mut members = Vec::from_iter(idle.map(|member| member.name.clone()));
    members.sort_unstable();
    (!members.is_empty()).then(|| Problem::RegionUnused { region: region.into(), members })
}

/// Names the buckets with data that only the first region has, until an operator has chosen the default N.
fn in_one_region(observer: &Observer<'_>, topology: &Topology) -> Option<Problem> {
    let (places, defaults) = (topology.places(), observer.buckets.chosen());
    let first = places.first().filter(|_| places.iter().len() > 1 && !defaults.are_chosen_for(places))?;

    let known = observer.regions.data();
    let is_alone = |name: &&str| places.of_bucket(observer.buckets.get(name).n).iter().len() == 1;
    let of_clients = known.buckets().into_iter().filter(|name| !Conversion::is_staging_bucket(name));
    let buckets = Vec::from_iter(of_clients.filter(is_alone).map(String::from));
    let default_n = defaults.bucket().n.get();
    (!buckets.is_empty()).then(|| Problem::OnlyOneRegion { region: first.into(), buckets, default_n })
}
