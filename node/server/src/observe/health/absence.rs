//! Finds the replicas that the cluster lacks, for its status: members that do not serve requests, and buckets whose N
//! is higher than the cluster can provide.
//!
//! Throughout this file, a member *is failing* if it does not respond to this node's requests, whatever gossip says.

use std::collections::BTreeSet;

use rondo_coordinator::Bucket;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, ReplicationFactor, Topology, TopologyMember, View};

use crate::problem::{Absence, Problem, ReplicaCapacity, WayOut};

/// Says why a member does not serve, such as "n2 is down". `None` if it serves, as far as this node knows.
pub fn absent(view: &View, member: &TopologyMember, is_failing: bool) -> Option<String> {
    let why = absence(view, member, is_failing)?;
    Some(format!("{} {}", member.name, why))
}

fn absence(view: &View, member: &TopologyMember, is_failing: bool) -> Option<Absence> {
    if member.role == Role::Lost {
        Some(Absence::Removed)
    } else if view.liveness(member.id) == Liveness::Down {
        Some(Absence::Down)
    } else if is_failing {
        Some(Absence::Failing)
    } else {
        None
    }
}

/// The sorted names of the members that are down.
///
/// They come from the topology, because the status's list of members lacks any member that died before it could gossip
/// its addresses.
pub(super) fn names_of_down(view: &View) -> Vec<String> {
    let members = view.topology().members().iter();
    let down = members.filter(|member| member.role != Role::Lost && view.liveness(member.id) == Liveness::Down);

    let names = BTreeSet::from_iter(down.map(|member| member.name.clone()));
    Vec::from_iter(names)
}

/// A problem for each member that does not serve, sorted by name. `way_out` is what the operator should do if the
/// members that are down never return.
pub(super) fn member_problems(view: &View, way_out: WayOut, is_failing: impl Fn(NodeId) -> bool) -> Vec<Problem> {
    let down = names_of_down(view);
    let mut members = Vec::from_iter(view.topology().members());
    members.sort_by(|one, other| one.name.cmp(&other.name));

    let mut problems = Vec::new();
    for member in members {
        if let Some(why) = absence(view, member, is_failing(member.id)) {
            problems.push(Problem::Absent { member: member.name.clone(), why, way_out, down: down.clone() });
        }
    }
    problems
}

/// A problem for the default N, and for each bucket's N, if the cluster is too small for it.
pub(super) fn replication_problems<'a>(
    topology: &Topology,
    default_n: ReplicationFactor,
    buckets: impl Iterator<Item = (&'a str, &'a Bucket)>,
) -> Vec<Problem> {
    let replicas_max = topology.replicas_max();
    // `places` are the replica slots. `ReplicaCapacity` says what limits N: their number, or that of the members.
    let has_regions = !topology.places().is_empty();
    let room = if has_regions { ReplicaCapacity::Slots(replicas_max) } else { ReplicaCapacity::Members(replicas_max) };

    let mut problems = Vec::new();
    if usize::from(default_n.get()) > replicas_max {
        problems.push(Problem::DefaultNTooHigh { n: default_n.get(), room });
    }

    for (name, bucket) in buckets {
        // The problem above already covers the buckets that follow the default N.
        let follows_default = !bucket.state.has_own_n && bucket.n == default_n;
        if is_too_small_for(topology, bucket) && !follows_default {
            let is_linearizable = bucket.is_linearizable();
            problems.push(Problem::BucketNTooHigh { bucket: name.into(), n: bucket.n.get(), is_linearizable, room });
        }
    }
    problems
}

/// Whether the cluster is too small for a bucket.
fn is_too_small_for(topology: &Topology, bucket: &Bucket) -> bool {
    let slots = topology.places();
    let mut replicas_needed = usize::from(bucket.n.get());

    // Removing a region can leave fewer replica slots than a linearizable bucket's N. The operator cannot lower that N,
    // so the bucket only needs a replica in each remaining slot.
    if bucket.is_linearizable() && !slots.is_empty() {
        replicas_needed = replicas_needed.min(slots.total());
    }

    replicas_needed > topology.replicas_max()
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
        let found = member_problems(&view(3, 3, &[2]), WayOut::Remove, |node| node.0 > 1);
        assert_eq!(sentences(found), [format!("{} is down", NodeId(2)), format!("{} is not responding", NodeId(3))]);
    }

    #[test]
    fn an_n_without_room_is_named_once() {
        let found = |members| {
            let buckets = [("a", bucket(3)), ("zz", bucket(5))];
            let buckets = buckets.iter().map(|(name, bucket)| (*name, bucket));
            sentences(replication_problems(
                view(members, 3, &[]).topology(),
                ReplicationFactor::new(3).unwrap(),
                buckets,
            ))
        };
        assert!(found(5).is_empty());
        assert_eq!(found(3), ["bucket zz has n=5, but the cluster has only 3 members"]);
        assert_eq!(
            found(1),
            ["n is 3, but the cluster has only 1 member", "bucket zz has n=5, but the cluster has only 1 member"]
        );
    }
}
