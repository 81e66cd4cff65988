//! A backup goes on without regions that are out of reach, and says what it lacks (B6).
//!
//! Its writer asks for the gaps first, and names the absent regions in each request. So all partitions lack the same buckets, and
//! a writer of an earlier release, which names none, never gets a page that lacks any.

use std::collections::BTreeSet;

use rondo_api::backup::Gaps;
use rondo_ring::view::NodeList;
use rondo_ring::{ClusterVersion, Liveness, NodeId, PartitionId, ReplicationFactor, View};

use super::Backups;
use crate::catalogue::buckets::Buckets;
use crate::catalogue::quorums::Quorums;

/// Whether a member is in one of these regions.
pub(super) fn is_in(view: &View, regions: &[String], node: NodeId) -> bool {
    view.region(node).is_some_and(|own| regions.iter().any(|region| region == own))
}

/// The replicas of a partition in buckets with this N, `without` those in some regions.
pub(super) fn replicas(view: &View, partition: PartitionId, n: ReplicationFactor, without: &[String]) -> NodeList {
    view.placement_of(partition, n)
        .read_set()
        .iter()
        .copied()
        .filter(|replica| !is_in(view, without, *replica))
        .collect()
}

/// The replicas that have the rows of every bucket which has replicas left. Those are the replicas of the smallest such bucket.
pub(super) fn common_replicas(
    view: &View,
    partition: PartitionId,
    factors: &BTreeSet<ReplicationFactor>,
    without: &[String],
) -> NodeList {
    factors
        .iter()
        .map(|n| replicas(view, partition, *n, without))
        .find(|replicas| !replicas.is_empty())
        .unwrap_or_default()
}

impl Backups {
    /// What a backup would lack that began now. `None` in a cluster that has neither regions nor a lost bucket.
    ///
    /// A [lost bucket](rondo_coordinator::Bucket::is_lost) counts as missing. Otherwise what is left of it would push the backups
    /// with its keys out, and a restore of that rest would let its counters begin again.
    pub(super) fn gaps(&self, view: &View) -> Option<Gaps> {
        let mut gaps = self.gaps_of_regions(view);
        for (name, _) in self.parts.buckets.all().into_iter().filter(|(_, bucket)| bucket.is_lost(view.topology())) {
            let missing = &mut gaps.get_or_insert_default().buckets;
            if let Err(place) = missing.binary_search(&name) {
                missing.insert(place, name);
            }
        }
        gaps
    }

    fn gaps_of_regions(&self, view: &View) -> Option<Gaps> {
        view.topology().places().first()?;
        let (silent, n_max) = (self.parts.regions.silent(), self.parts.buckets.n_max());
        let is_away = |node| view.liveness(node) == Liveness::Down || is_in(view, &silent, node);
        // Most replicas in a region can acknowledge a write by themselves.
        let is_behind = |region: &str| {
            view.partitions().all().any(|partition| {
                let mut near = replicas(view, partition, n_max, &[]);
                near.retain(|replica| view.region(*replica) == Some(region));
                2 * near.iter().filter(|replica| is_away(**replica)).count() > near.len()
            })
        };
        let may_do_without = view.cluster_version() >= ClusterVersion::ABSENT_REGIONS;
        let is_absent = |region: &str| may_do_without && view.topology().members_in(region).all(|it| is_away(it.id));
        let regions = || view.topology().regions().into_iter();
        let gaps = Gaps {
            absent_regions: regions().filter(|region| is_absent(region)).map(String::from).collect(),
            latest_writes_of: regions().filter(|region| is_behind(region)).map(String::from).collect(),
            ..Gaps::default()
        };
        Some(self.with_missing_buckets(view, gaps))
    }

    fn with_missing_buckets(&self, view: &View, mut gaps: Gaps) -> Gaps {
        let (known, buckets, mut missing) = (self.parts.regions.data(), &self.parts.buckets, BTreeSet::new());
        let is_absent = |replica: &NodeId| is_in(view, &gaps.absent_regions, *replica);
        let is_lost = |quorums: Quorums| {
            view.partitions().all().any(|partition| quorums.placement(view, partition).read_set().iter().all(is_absent))
        };
        for (quorums, names) in buckets.by_quorums(view).into_iter().filter(|(quorums, _)| is_lost(*quorums)) {
            missing.extend(
                known.buckets().into_iter().filter(|name| buckets.quorums(view, name) == quorums).map(String::from),
            );
            if !known.covers(view, quorums) {
                missing.extend(names);
            }
        }
        gaps.unknown_buckets = missing.remove(Buckets::OTHERS);
        Gaps { buckets: Vec::from_iter(missing), ..gaps }
    }
}
