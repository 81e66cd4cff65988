//! The verdict on a cluster: its health, its problems, and what to do about each.
//!
//! Each member checks itself (`overview/checks.rs`). [`Observer::cluster`] combines these findings with what this node sees of
//! the members and buckets. The status, the console and the metrics all show its result.

mod absence;
mod advice;
mod losses;
mod quorum_check;
mod regions;
mod size_check;
mod spread_check;
mod stopping;
mod upgrade;
mod way_out;
mod zone_check;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rondo_antientropy::Delay;
use rondo_api::reports::Findings;
use rondo_api::{Cluster, Disk, Member, Partitions, Subject};
use rondo_coordinator::Bucket;
use rondo_gossip::NodeInfo;
use rondo_ring::regions::zone_within;
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId, TopologyMember, View};

use crate::background::regions::RegionWatch;
use crate::background::stability::{ReapingStatus, StabilityDriver};
use crate::background::usage::UsageCounter;
use crate::base::workers::Workers;
use crate::catalogue::buckets::Buckets;
use crate::membership::Membership;
use crate::request::drive::Driver;

use advice::add_advice;
use quorum_check::{Group, Presence};
use regions::Links;
use way_out::WayOut;

pub use absence::absent;
pub use quorum_check::partitions_without;
pub(crate) use stopping::Survey;
pub use way_out::{Writes, lost_partitions};
pub(crate) use zone_check::is_almost_full;

/// The number of members that are named for what deleted objects wait for.
const DELAYS_MAX: usize = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    /// Every partition has all its owners, in every bucket.
    Healthy,
    /// A partition lacks an owner, or a bucket has an N above the number of members, or too few owners for its own R and W.
    Degraded,
    /// A partition is below its quorum. Owners that wait for a refill do not count.
    Unavailable,
}

impl Health {
    fn name(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The parts of this node from which it judges the cluster.
pub struct Observer<'a> {
    pub(crate) node: NodeId,
    pub(crate) membership: &'a Membership,
    pub(crate) buckets: &'a Buckets,
    /// Knows which members fail this node's requests.
    pub(crate) driver: &'a Driver,
    /// Knows which buckets have data.
    pub(crate) regions: &'a RegionWatch,
    pub(crate) reaping: &'a StabilityDriver,
    /// Knows the sizes of buckets.
    pub(crate) usage: &'a Arc<UsageCounter>,
    pub(crate) workers: &'a Workers,
    /// The protections that this node runs without.
    pub(crate) insecure: &'a [&'static str],
}

impl Observer<'_> {
    /// The cluster as this node sees it, with the results of all checks. `None` until this node serves requests.
    ///
    /// `is_shown` selects the buckets that may be named, and `may_know` the subjects of the members' findings.
    pub fn cluster(
        &self,
        findings: BTreeMap<NodeId, Findings>,
        is_shown: impl Fn(&str) -> bool + Copy,
        may_know: impl Fn(Subject<'_>) -> bool + Copy,
    ) -> Option<Cluster> {
        let view = self.membership.now().view.clone()?;
        // No bucket has an empty name, so these are the properties of a bucket that has none of its own.
        let n = self.buckets.get("").n;
        let is_failing = |node| self.is_failing(node);
        let (groups, links) = (Group::all(self, &view, is_shown), Links::of(&view, &findings));
        let partitions = partitions(&view, &groups, &links, is_failing);
        let set = self.buckets.all();
        let buckets = || set.iter().map(|(name, bucket)| (name.as_str(), &**bucket));
        let named = || buckets().filter(|(name, _)| is_shown(name));
        let mut judgement = Presence::new(&view, Some(&findings), &links, is_failing).judge(&groups);
        let lost = Vec::from_iter(losses::advice(self.buckets, &view, is_shown));
        judgement.advice.extend(lost.iter().cloned());
        let causes = links.advice().chain(lost).map(|advice| advice.problem);
        let at_best = if judgement.advice.is_empty() && links.are_whole() { Health::Healthy } else { Health::Degraded };
        let health = match judgement.is_unavailable() {
            true => Health::Unavailable,
            false => health(partitions, &view, buckets().map(|(_, bucket)| bucket)).max(at_best),
        };
        let mut cluster = Cluster {
            cluster_id: format!("{:032x}", self.membership.now().founding.as_ref()?.cluster),
            health: health.name().into(),
            reasons: match health {
                Health::Healthy => Vec::new(),
                _ => absence::of_cluster(&view, n, named(), is_failing, causes),
            },
            verdict: String::new(),
            advice: Vec::new(),
            epoch: view.topology().epoch().0,
            voters: voters(&view),
            recoveries: view.topology().epoch().recovery(),
            n: n.get(),
            insecure: self.insecure.iter().map(ToString::to_string).collect(),
            moving: view.topology().next().is_some() || view.topology().is_resizing(),
            reaping_delays: reaping_delays(&self.reaping.status(), &view),
            workers: self.workers.status(),
            upgrade: Some(self.upgrade(&view)),
            partitions,
            regions: regions::shown(&view, &findings),
            members: with_checks(self.members(&view), &findings),
        };
        let way_out = WayOut::of(&view, &Writes::of(self, &view), &findings);
        let of_members = findings.values().flat_map(|found| &found.advice);
        let of_members = of_members.map(|found| advice::shown(found, may_know));
        let found = links.advice().chain(judgement.advice).chain(of_members);
        let found = found.chain(spread_check::advice(self, &view, is_shown));
        let of_zones = zone_check::advice(view.topology(), &self.buckets.in_force(), &self.membership.now().members);
        let found = found.chain(of_zones).chain(size_check::of_quotas(&self.usage.quotas().fullest(), is_shown));
        let down = names_of_down(&view);
        add_advice(&mut cluster, &down, way_out, found);
        if let Some(full) = cluster.advice.iter_mut().find(|advice| size_check::is_about_space(advice)) {
            self.usage.find_largest_if_due();
            size_check::name_largest(full, &self.usage.largest(), is_shown);
        }
        let nodes = view.topology().members().iter().filter(|member| member.role != Role::Lost).count();
        cluster.verdict = advice::verdict(&cluster, down.len(), nodes, judgement.do_defaults_fail);
        // These members have given their own advice.
        let waiting = findings.iter().filter(|(_, found)| health == Health::Unavailable && !found.untrusted.is_empty());
        let waiting = waiting.filter_map(|(node, _)| present(&view, *node));
        cluster.reasons.extend(waiting.map(|member| format!("{} is waiting for a refill", member.name)));
        Some(cluster)
    }

    /// The members, as this node sees them.
    pub fn members(&self, view: &View) -> Vec<Member> {
        members(&self.membership.now().members, view, |node| self.is_failing(node))
    }

    pub(crate) fn is_failing(&self, node: NodeId) -> bool {
        node != self.node && self.driver.replicas.is_silent(node)
    }
}

/// Whether a member is neither down nor declared lost.
pub fn is_serving(view: &View, node: NodeId) -> bool {
    view.liveness(node) != Liveness::Down && present(view, node).is_some()
}

/// What deleted and expired objects have to wait for, by member.
fn reaping_delays(status: &ReapingStatus, view: &View) -> Vec<String> {
    let shown = status.delays.iter().filter_map(|(node, delay)| {
        let name = &present(view, *node)?.name;
        Some(match delay {
            Delay::NoAnswer => format!("{name} is not responding"),
            Delay::Hint => format!("{name} holds hints for a member that was down"),
            Delay::Configuration => format!("{name} has not learned of a configuration change yet"),
            Delay::Incomplete => format!("{name} may be missing writes, or is still reading its disk"),
            Delay::Round => format!("{name} could not compare its data with another replica"),
            Delay::Restarted => format!("{name} has just started"),
            Delay::NotJoined => format!("{name} could not record what the replicas agreed on"),
        })
    });
    shown.take(DELAYS_MAX).collect()
}

/// Includes members that have died before they could tell their addresses, which the list of members lacks.
fn names_of_down(view: &View) -> Vec<&str> {
    let down = view.topology().members().iter().filter(|it| it.role != Role::Lost && !is_serving(view, it.id));
    BTreeSet::from_iter(down.map(|member| member.name.as_str())).into_iter().collect()
}

fn voters(view: &View) -> Vec<String> {
    let members = view.topology().members().iter().filter(|member| view.topology().voters().contains(&member.id));
    let mut names: Vec<_> = members.map(|member| member.name.clone()).collect();
    names.sort_unstable();
    names
}

/// The member with this id, unless it was declared lost.
fn present(view: &View, node: NodeId) -> Option<&TopologyMember> {
    view.topology().member(node).filter(|member| member.role != Role::Lost)
}

/// Counts the partitions by their owners. An owner is unavailable if it is down or was declared lost, or if it fails this
/// node's requests at the moment. In a cluster with fewer members than N, requests need a majority of the owners that there are.
fn partitions(view: &View, groups: &[Group], links: &Links, is_failing: impl Fn(NodeId) -> bool) -> Partitions {
    Presence::new(view, None, links, is_failing).partitions(groups)
}

/// The health of the partitions. A bucket with an N above the number of members makes it degraded at worst.
fn health<'a>(partitions: Partitions, view: &View, buckets: impl Iterator<Item = &'a Bucket>) -> Health {
    let of_partitions = match partitions {
        Partitions { below_quorum: 1.., .. } => Health::Unavailable,
        Partitions { quorum: 1.., .. } => Health::Degraded,
        _ => Health::Healthy,
    };
    let of_bucket = |bucket: &Bucket| match absence::lacks_room(view.topology(), bucket) {
        true => Health::Degraded,
        false => Health::Healthy,
    };
    buckets.map(of_bucket).fold(of_partitions, Health::max)
}

/// The members, without those that were declared lost and nodes that have not joined yet. The topology has their zones
/// and weights. What a node has in its settings applies only when it joins.
fn members(infos: &[NodeInfo], view: &View, is_failing: impl Fn(NodeId) -> bool) -> Vec<Member> {
    let owned = |id| view.topology().goal().owned_partitions(id);
    let replicas: usize = view.topology().members().iter().map(|member| owned(member.id)).sum();
    let shown = infos.iter().filter_map(|info| Some((info, present(view, info.id)?))).map(|(info, member)| Member {
        owned_partitions: owned(info.id),
        share: share(owned(info.id), replicas),
        id: info.id.to_string(),
        name: info.name.clone(),
        region: member.region().map(String::from),
        zone: zone_within(&member.zone).into(),
        weight: member.weight,
        state: state(view, member, is_failing(info.id)).into(),
        client_addr: info.client_addr.clone(),
        peer_addr: info.peer_addr.clone(),
        version: info.version.clone(),
        disk: Disk { used_bytes: info.disk_used_bytes, available_bytes: info.disk_available_bytes },
        failing_checks: Vec::new(),
    });
    shown.collect()
}

/// Adds the checks that fail on each member.
fn with_checks(mut members: Vec<Member>, findings: &BTreeMap<NodeId, Findings>) -> Vec<Member> {
    let by_id = BTreeMap::from_iter(findings.iter().map(|(node, found)| (node.to_string(), &found.advice)));
    for member in &mut members {
        let checks = by_id.get(&member.id).copied().into_iter().flatten().map(|advice| advice.check.clone());
        member.failing_checks = BTreeSet::from_iter(checks).into_iter().collect();
    }
    members
}

/// The state of a member. One that is down cannot join or leave at the moment, so `down` comes first.
fn state(view: &View, member: &TopologyMember, is_failing: bool) -> &'static str {
    match view.liveness(member.id) {
        Liveness::Down => "down",
        _ if member.role == Role::Leaving => "leaving",
        _ if is_joining(view, member.id) => "joining",
        Liveness::Up if !is_failing => "up",
        Liveness::Up | Liveness::Suspect => "suspect",
    }
}

/// Whether the member has no partition yet, and gets some.
fn is_joining(view: &View, node: NodeId) -> bool {
    let topology = view.topology();
    let gets_some = topology.next().is_some_and(|next| next.owned_partitions(node) > 0);
    gets_some && topology.current().owned_partitions(node) == 0
}

/// The part of all partition replicas, rounded to six digits.
fn share(owned: usize, replicas: usize) -> f64 {
    (owned as f64 / replicas.max(1) as f64 * 1e6).round() / 1e6
}

#[cfg(test)]
pub(crate) mod tests {
    use super::quorum_check::tests::defaults;
    pub(crate) use super::zone_check::tests::topology;
    use super::*;
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use rondo_ring::topology::{Change, Facts};
    use rondo_ring::{Layout, PartitionCount, ReplicationFactor};

    pub(crate) fn view(members: u128, n: u8, down: &[u128]) -> View {
        let member = |id| rondo_ring::Member { id: NodeId(id), zone: "z".into(), weight: 1 };
        let layout = Layout::found(
            (1..=members).map(member).collect(),
            PartitionCount::new(16).unwrap(),
            ReplicationFactor::new(n).unwrap(),
        );
        View::of_layout(NodeId(1), Arc::new(layout.unwrap()), |node| {
            if down.contains(&node.0) { Liveness::Down } else { Liveness::Suspect }
        })
    }

    pub(crate) fn bucket(n: u8) -> Bucket {
        Bucket { n: ReplicationFactor::new(n).unwrap(), ..Bucket::default() }
    }

    fn health_of(view: &View, buckets: &[Bucket]) -> Health {
        health(counted(view, |_| false), view, buckets.iter())
    }

    fn counted(view: &View, is_failing: impl Fn(NodeId) -> bool) -> Partitions {
        partitions(view, &[defaults(view.topology().n().get())], &Links::default(), is_failing)
    }

    #[test]
    fn the_parts_add_up_and_decide() {
        for (down, expected) in [
            (&[][..], (Health::Healthy, 16, 0, 0)),
            (&[2][..], (Health::Degraded, 0, 16, 0)),
            (&[2, 3][..], (Health::Unavailable, 0, 0, 16)),
        ] {
            let view = view(3, 3, down);
            let counted = counted(&view, |_| false);
            assert_eq!((health_of(&view, &[]), counted.all_owners, counted.quorum, counted.below_quorum), expected);
            assert_eq!(counted.total, 16);
        }
    }

    #[test]
    fn an_owner_that_fails_requests_is_not_there() {
        let counted = counted(&view(3, 3, &[]), |node| node.0 > 1);
        assert_eq!((counted.all_owners, counted.below_quorum), (0, 16));
    }

    #[test]
    fn in_a_larger_cluster_only_some_partitions_suffer() {
        let view = view(6, 3, &[6]);
        let counted = counted(&view, |_| false);
        assert!(counted.quorum > 0 && counted.all_owners > 0 && counted.below_quorum == 0);
        assert_eq!(counted.quorum as usize, view.topology().goal().owned_partitions(NodeId(6)));
    }

    #[test]
    fn a_cluster_smaller_than_n_is_degraded() {
        assert_eq!(health_of(&view(2, 3, &[]), &[]), Health::Degraded);
        assert_eq!(health_of(&view(1, 3, &[]), &[]), Health::Degraded, "its only node is a quorum");
        assert_eq!(health_of(&view(2, 3, &[2]), &[]), Health::Unavailable);
    }

    #[test]
    fn a_bucket_may_want_more_than_there_is() {
        let view = view(3, 3, &[]);
        assert_eq!(health_of(&view, &[bucket(3), bucket(1)]), Health::Healthy);
        assert_eq!(health_of(&view, &[bucket(5), bucket(1)]), Health::Degraded);
        assert_eq!(health_of(&view, &[bucket(7)]), Health::Degraded, "no partition is below its quorum");
    }

    /// The table is wider than the default N if a bucket has more owners.
    #[test]
    fn owners_beyond_the_default_n_are_not_missed() {
        let counted = partitions(&view(3, 7, &[]), &[defaults(3)], &Links::default(), |_| false);
        assert_eq!(counted.all_owners, counted.total);
    }

    #[test]
    fn the_voters_are_shown_by_name() {
        assert_eq!(voters(&view(4, 3, &[])), [1, 2, 3].map(|id| NodeId(id).to_string()));
    }

    #[test]
    fn members_join_and_leave() {
        let (three, new) = (view(3, 3, &[]), NodeId(4));
        let mut joins = three.topology().members()[0].clone();
        (joins.id, joins.name) = (new, "n4".into());
        let after = |view: &View, change| {
            let facts = Facts { changes: vec![change], ..Facts::default() };
            let topology = Arc::new(view.topology().advance(&facts).unwrap());
            View::new(NodeId(1), topology, |node| if node == NodeId(3) { Liveness::Down } else { Liveness::Up })
        };
        let state = |view: &View, node, is_failing| state(view, present(view, node).unwrap(), is_failing);
        let growing = after(&three, Change::Join(joins));
        assert_eq!((state(&growing, new, true), state(&growing, NodeId(2), false)), ("joining", "up"));
        assert_eq!((state(&growing, NodeId(2), true), state(&growing, NodeId(3), false)), ("suspect", "down"));
        assert_eq!(counted(&growing, |_| false).quorum, 16, "the new member is no owner yet");
        let shrinking = after(&growing, Change::Leave(NodeId(2)));
        assert_eq!(state(&shrinking, NodeId(2), false), "leaving");
        let without = after(&growing, Change::Leave(NodeId(3)));
        assert_eq!(state(&without, NodeId(3), false), "down", "it cannot hand over anything");
    }

    pub(super) fn info(id: u128) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: "z".into(),
            weight: 1,
            peer_addr: "127.0.0.1:7701".into(),
            peer_socket: None,
            client_addr: "127.0.0.1:7700".into(),
            version: "1.0.0".into(),
            incarnation: 1,
            instance: 1,
            start: 1,
            disk_used_bytes: 0,
            disk_available_bytes: 0,
            heartbeat: 0,
        }
    }

    #[test]
    fn zones_and_weights_are_those_in_force() {
        let three = view(3, 3, &[]);
        let facts = Facts {
            changes: vec![Change::Weight(NodeId(2), 5), Change::Zone(NodeId(2), "b".into())],
            ..Facts::default()
        };
        let changed = View::new(NodeId(1), Arc::new(three.topology().advance(&facts).unwrap()), |_| Liveness::Up);
        let shown = members(&[2, 9].map(info), &changed, |_| false);
        assert_eq!(shown.len(), 1, "node 9 has not joined");
        assert_eq!((&*shown[0].zone, shown[0].weight), ("b", 5));
    }

    #[test]
    fn a_lost_member_is_not_counted() {
        let four = view(4, 3, &[]);
        let facts =
            Facts { changes: vec![Change::Remove(NodeId(4))], down: BTreeSet::from([NodeId(4)]), ..Facts::default() };
        let topology = Arc::new(four.topology().advance(&facts).unwrap());
        let view = View::new(NodeId(1), topology, |_| Liveness::Up);
        assert!(present(&view, NodeId(4)).is_none() && present(&view, NodeId(3)).is_some());
        assert_eq!(counted(&view, |_| false).quorum, 12, "it lives on, cut off from the others");
        assert_eq!(health_of(&view, &[bucket(4)]), Health::Degraded);
    }

    #[test]
    fn shares_are_of_all_partition_replicas() {
        assert_eq!((share(16, 48), share(0, 0)), (0.333_333, 0.0));
    }
}
