//! The reasons why a cluster is not healthy: members that are missing, and buckets for which it is too small.

use rondo_coordinator::Bucket;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, ReplicationFactor, Topology, TopologyMember, View};
use rondo_text::counted;

/// Maximum number of reasons in a response.
const REASONS_MAX: usize = 10;

/// Says why a member does not serve. `None` if it does, as far as this node knows.
pub fn absent(view: &View, member: &TopologyMember, is_failing: bool) -> Option<String> {
    let why = match view.liveness(member.id) {
        _ if member.role == Role::Lost => "was removed",
        Liveness::Down => "is down",
        _ if is_failing => "is not responding",
        _ => return None,
    };
    Some(format!("{} {why}", member.name))
}

/// Whether the cluster is too small for a bucket. The N of a linearizable one cannot be lowered after a region has gone, so a
/// copy in each place is enough for it.
pub(super) fn lacks_room(topology: &Topology, bucket: &Bucket) -> bool {
    let (n, places) = (usize::from(bucket.n.get()), topology.places());
    let wanted = if bucket.is_linearizable() && !places.is_empty() { n.min(places.total()) } else { n };
    wanted > topology.owners_max()
}

/// Says why a cluster is not healthy: which members are missing, and which N is above the number of members. `n` is
/// that of the buckets that have no properties of their own.
pub(super) fn of_cluster<'a>(
    view: &View,
    n: ReplicationFactor,
    buckets: impl Iterator<Item = (&'a str, &'a Bucket)>,
    is_failing: impl Fn(NodeId) -> bool,
    other_causes: impl IntoIterator<Item = String>,
) -> Vec<String> {
    let members = view.topology().members();
    let mut reasons: Vec<_> = members.iter().filter_map(|member| absent(view, member, is_failing(member.id))).collect();
    reasons.sort_unstable();
    reasons.extend(other_causes);
    let there = view.topology().owners_max();
    let too_few = |n: ReplicationFactor| usize::from(n.get()) > there;
    let there = count(there, if view.topology().places().is_empty() { "member" } else { "replica slot" });
    if too_few(n) {
        reasons.push(format!("n is {}, but the cluster has {there}", n.get()));
    }
    let large = buckets.filter(|(_, bucket)| lacks_room(view.topology(), bucket));
    let large = large.filter(|(_, bucket)| bucket.state.has_own_n || bucket.n != n);
    let why = |(name, bucket): (&str, &Bucket)| {
        let kind = if bucket.is_linearizable() { "linearizable " } else { "" };
        format!("{kind}bucket {name} has n={}, but the cluster has {there}", bucket.n.get())
    };
    reasons.extend(large.map(why));
    if reasons.is_empty() {
        reasons.push("some partitions are not fully replicated yet".into());
    }
    shortened(reasons)
}

fn shortened(mut reasons: Vec<String>) -> Vec<String> {
    if reasons.len() > REASONS_MAX {
        let more = reasons.len() - REASONS_MAX + 1;
        reasons.truncate(REASONS_MAX - 1);
        reasons.push(format!("{more} more reasons"));
    }
    reasons
}

fn count(number: usize, what: &str) -> String {
    format!("only {}", counted(number, what, &format!("{what}s")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::health::tests::{bucket, view};

    fn n(n: u8) -> ReplicationFactor {
        ReplicationFactor::new(n).unwrap()
    }

    fn name(id: u128) -> String {
        NodeId(id).to_string()
    }

    #[test]
    fn a_cluster_says_why_it_is_not_healthy() {
        let reasons = |view: &View, buckets: &[(&str, Bucket)]| {
            let buckets = buckets.iter().map(|(name, bucket)| (*name, bucket));
            of_cluster(view, n(3), buckets, |_| false, [])
        };
        let wide = [("a", bucket(3)), ("zz", bucket(5))];
        assert_eq!(reasons(&view(3, 3, &[]), &wide), ["bucket zz has n=5, but the cluster has only 3 members"]);
        assert_eq!(reasons(&view(3, 3, &[2]), &[]), [format!("{} is down", name(2))]);
        assert_eq!(reasons(&view(1, 3, &[]), &[]), ["n is 3, but the cluster has only 1 member"]);
        assert_eq!(reasons(&view(3, 2, &[]), &[]), ["some partitions are not fully replicated yet"]);
        let many: Vec<_> = (0..100).map(|_| ("b", bucket(7))).collect();
        let many = reasons(&view(3, 3, &[]), &many);
        assert_eq!((many.len(), many[9].as_str()), (REASONS_MAX, "91 more reasons"));
    }
}
