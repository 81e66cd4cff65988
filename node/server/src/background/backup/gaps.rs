//! Finds the *gaps* of a backup: the buckets and writes that it will lack.
//!
//! A backup continues without the regions that are out of reach, and records what it lacks (B6). Say the region `us` is
//! out of reach. The fields of `Gaps` then have:
//!
//! | field | content |
//! |---|---|
//! | `absent_regions` | `us`, so that the backup does not ask its members |
//! | `latest_writes_of` | `us`, which may have acknowledged writes that no other region has yet |
//! | `buckets` | the buckets that have a partition whose replicas are all in `us` |
//! | `unknown_buckets` | true if there may be more such buckets, whose names only `us` knows |
//!
//! The backup's *writer*, which is `rondo backup` or a node, asks for the gaps first, and then names the absent regions
//! in each request, as `without`. So all partitions lack the same buckets. A writer of an earlier release names no
//! regions, and so never gets a page that lacks a bucket.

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

/// The replicas of a partition for buckets with this N, except those in the regions in `without`.
pub(super) fn replicas(view: &View, partition: PartitionId, n: ReplicationFactor, without: &[String]) -> NodeList {
    let all = view.placement_of(partition, n).read_set();
    all.iter().copied().filter(|replica| !is_in(view, without, *replica)).collect()
}

/// The replicas that each have all reachable buckets of a partition, leaving out the regions in `without`.
///
/// `factors` has the N of all buckets. The replicas for a smaller N are also replicas for every larger N. So the result
/// is the list for the smallest N that has any replica left. Say N=1 gives A, and N=3 gives A, B and C. The result is
/// A, or B and C if A's region is left out.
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

/// Whether most of a partition's replicas in this region are unreachable, for any partition. A majority within a region
/// can acknowledge a write by itself, so the backup may then miss that write.
fn may_miss_writes_of(
    view: &View,
    region: &str,
    n: ReplicationFactor,
    is_unreachable: impl Fn(NodeId) -> bool,
) -> bool {
    view.partitions().all().any(|partition| {
        let mut in_region = replicas(view, partition, n, &[]);
        in_region.retain(|replica| view.region(*replica) == Some(region));

        let unreachable = in_region.iter().filter(|replica| is_unreachable(**replica)).count();
        2 * unreachable > in_region.len()
    })
}

/// Whether buckets with these quorums have a partition whose replicas are all in these regions.
fn has_partition_only_in(view: &View, quorums: Quorums, regions: &[String]) -> bool {
    view.partitions().all().any(|partition| {
        let replicas = quorums.placement(view, partition).read_set();
        replicas.iter().all(|replica| is_in(view, regions, *replica))
    })
}

impl Backups {
    /// What a backup would lack if it began now. `None` in a cluster that has neither regions nor a lost bucket.
    ///
    /// A [lost bucket](rondo_coordinator::Bucket::is_blocked_by_loss) is one that refuses requests, because a recovery of the
    /// cluster has given up most copies of some of its registers. It counts as missing. Otherwise backups of its
    /// remains would take the place of the older backups that have all its keys, and restoring the remains would reset
    /// its counters.
    pub(super) fn gaps(&self, view: &View) -> Option<Gaps> {
        let mut gaps = self.gaps_of_regions(view);

        for (name, bucket) in self.parts.buckets.all() {
            if !bucket.is_blocked_by_loss(view.topology()) {
                continue;
            }

            let missing = &mut gaps.get_or_insert_default().buckets;
            if let Err(index) = missing.binary_search(&name) {
                missing.insert(index, name);
            }
        }

        gaps
    }

    /// The gaps that unreachable members cause. `None` in a cluster without regions.
    fn gaps_of_regions(&self, view: &View) -> Option<Gaps> {
        // `places` are the replica slots that are assigned to regions.
        let has_regions = view.topology().places().first().is_some();
        if !has_regions {
            return None;
        }

        // The other regions that have not responded for some seconds.
        let silent_regions = self.parts.regions.silent();
        let n_max = self.parts.buckets.n_max();
        let is_unreachable = |node| view.liveness(node) == Liveness::Down || is_in(view, &silent_regions, node);
        // Below this cluster version, members do not understand requests that name absent regions.
        let may_skip_regions = view.cluster_version() >= ClusterVersion::ABSENT_REGIONS;

        let mut gaps = Gaps::default();
        for region in view.topology().regions() {
            if may_skip_regions && view.topology().members_in(region).all(|member| is_unreachable(member.id)) {
                gaps.absent_regions.push(region.into());
            }
            if may_miss_writes_of(view, region, n_max, is_unreachable) {
                // The backup may lack the latest writes that this region has acknowledged.
                gaps.latest_writes_of.push(region.into());
            }
        }

        Some(self.with_missing_buckets(view, gaps))
    }

    /// Adds the buckets that have a partition whose replicas are all in absent regions.
    fn with_missing_buckets(&self, view: &View, mut gaps: Gaps) -> Gaps {
        // The names of the buckets on each member's disk, as that member last reported them.
        let known = self.parts.regions.data();
        let buckets = &self.parts.buckets;
        let mut missing = BTreeSet::new();

        // Buckets with the same `Quorums` have the same replicas, so each such set is checked once. `names` has those
        // that are in the catalogue, whether or not they have data.
        for (quorums, names) in buckets.by_quorums(view) {
            if !has_partition_only_in(view, quorums, &gaps.absent_regions) {
                continue;
            }

            // These buckets are known to have data.
            for name in known.buckets() {
                if buckets.quorums(view, name) == quorums {
                    missing.insert(String::from(name));
                }
            }

            // If too few of their replicas have reported, any bucket with these quorums may have data.
            if !known.covers(view, quorums) {
                missing.extend(names);
            }
        }

        // `OTHERS` stands for all buckets without properties of their own, whose names the catalogue does not have.
        gaps.unknown_buckets = missing.remove(Buckets::OTHERS);
        gaps.buckets = Vec::from_iter(missing);
        gaps
    }
}
