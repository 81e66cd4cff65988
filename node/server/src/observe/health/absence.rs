//! Finds the members that are missing, and the buckets for which the cluster is too small.

use std::collections::BTreeSet;

use rondo_coordinator::Bucket;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, ReplicationFactor, Topology, TopologyMember, View};

use crate::problem::{Absence, Problem, Room, WayOut};

/// Says why a member does not serve. `None` if it does, as far as this node knows.
pub fn absent(view: &View, member: &TopologyMember, is_failing: bool) -> Option<String> {
    Some(format!("{} {}", member.name, absence(view, member, is_failing)?))
}

fn absence(view: &View, member: &TopologyMember, is_failing: bool) -> Option<Absence> {
    match view.liveness(member.id) {
        _ if member.role == Role::Lost => Some(Absence::Removed),
        Liveness::Down => Some(Absence::Down),
        _ if is_failing => Some(Absence::Failing),
        _ => None,
    }
}

/// Includes members that have died before they could tell their addresses, which the list of members lacks.
pub(super) fn names_of_down(view: &View) -> Vec<String> {
    let down = view.topology().members().iter().filter(|member| absence(view, member, false) == Some(Absence::Down));
    BTreeSet::from_iter(down.map(|member| member.name.clone())).into_iter().collect()
}

/// The members that do not serve, by name.
pub(super) fn of_members(view: &View, way_out: WayOut, is_failing: impl Fn(NodeId) -> bool) -> Vec<Problem> {
    let down = names_of_down(view);
    let mut members = Vec::from_iter(view.topology().members());
    members.sort_by(|one, other| one.name.cmp(&other.name));

    let problem = |member: &TopologyMember| {
        let why = absence(view, member, is_failing(member.id))?;
        Some(Problem::Absent { member: member.name.clone(), why, way_out, down: down.clone() })
    };
    members.into_iter().filter_map(problem).collect()
}

/// Each N for which the cluster is too small.
pub(super) fn of_room<'a>(
    topology: &Topology,
    default_n: ReplicationFactor,
    buckets: impl Iterator<Item = (&'a str, &'a Bucket)>,
) -> Vec<Problem> {
    let replicas = topology.replicas_max();
    let room = if topology.places().is_empty() { Room::Members(replicas) } else { Room::Slots(replicas) };

    let mut problems = Vec::new();
    if usize::from(default_n.get()) > replicas {
        problems.push(Problem::DefaultNTooHigh { n: default_n.get(), room });
    }
    for (name, bucket) in buckets {
        let follows_default = !bucket.state.has_own_n && bucket.n == default_n;
        if lacks_room(topology, bucket) && !follows_default {
            let is_linearizable = bucket.is_linearizable();
            problems.push(Problem::BucketNTooHigh { bucket: name.into(), n: bucket.n.get(), is_linearizable, room });
        }
    }
    problems
}

/// Whether the cluster is too small for a bucket. The N of a linearizable one cannot be lowered after a region has gone, so a
/// copy in each place is enough for it.
fn lacks_room(topology: &Topology, bucket: &Bucket) -> bool {
    let (n, places) = (usize::from(bucket.n.get()), topology.places());
    let wanted = if bucket.is_linearizable() && !places.is_empty() { n.min(places.total()) } else { n };
    wanted > topology.replicas_max()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::health::tests::{bucket, view};

    fn sentences(problems: Vec<Problem>) -> Vec<String> {
        problems.iter().map(Problem::to_string).collect()
    }

    #[test]
    fn a_member_that_does_not_serve_is_named() {
        let found = of_members(&view(3, 3, &[2]), WayOut::Remove, |node| node.0 > 1);
        assert_eq!(sentences(found), [format!("{} is down", NodeId(2)), format!("{} is not responding", NodeId(3))]);
    }

    #[test]
    fn an_n_without_room_is_named_once() {
        let found = |members| {
            let buckets = [("a", bucket(3)), ("zz", bucket(5))];
            let buckets = buckets.iter().map(|(name, bucket)| (*name, bucket));
            sentences(of_room(view(members, 3, &[]).topology(), ReplicationFactor::new(3).unwrap(), buckets))
        };
        assert!(found(5).is_empty());
        assert_eq!(found(3), ["bucket zz has n=5, but the cluster has only 3 members"]);
        assert_eq!(
            found(1),
            ["n is 3, but the cluster has only 1 member", "bucket zz has n=5, but the cluster has only 1 member"]
        );
    }
}
