//! Computes preference lists: the replicas of each partition, followed by its fallbacks (invariant R8 in `lib.rs`).
//!
//! A layout stores only the replicas. The fallbacks follow from the replicas and the members, so every node computes
//! the same ones. [`Layout::preference_list`](crate::Layout::preference_list) is the entry point. Nodes are indexes
//! into the members, and a *row* lists the replicas of one partition.

use std::cmp::Reverse;
use std::sync::OnceLock;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Random;
use crate::ids::NodeId;
use crate::layout::Member;
use crate::regions::region_of;
use crate::table::Replicas;

/// The maximum length of a preference list: up to nine replicas, then fallbacks.
const PREFERENCE_LIST_MAX: usize = 12;

/// The preference lists of a layout.
///
/// The fallbacks of a partition are computed when they are first needed, because the computation looks at every member,
/// and most layouts are only passed on in messages.
#[derive(Clone, Debug)]
pub(crate) struct Preferences {
    /// The zone of each member.
    zones: Vec<usize>,
    /// The list of each partition.
    lists: Vec<OnceLock<Box<[NodeId]>>>,
}

/// The lists are a cache of what follows from the rest of a layout, so they never tell two layouts apart.
impl PartialEq for Preferences {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Preferences {}

impl Preferences {
    pub(crate) fn new(members: &[Member], partitions: usize) -> Self {
        Self { zones: zone_indexes(members), lists: vec![OnceLock::new(); partitions] }
    }

    /// The list of the partition whose replicas are `row`. It has up to 12 members of the replicas' regions.
    pub(crate) fn list(&self, members: &[Member], partition: usize, row: &Replicas) -> &[NodeId] {
        self.lists[partition].get_or_init(|| self.compute_list(members, partition, row))
    }

    /// Appends fallbacks to the replicas, one at a time.
    ///
    /// The regions take turns. Within a region, each fallback is in one of the zones that are least represented in the
    /// list so far. Among those nodes, the highest score decides.
    fn compute_list(&self, members: &[Member], partition: usize, row: &Replicas) -> Box<[NodeId]> {
        let zone_of = |node: u16| self.zones[usize::from(node)];
        let mut list = row.clone();
        let mut candidates = fallback_candidates(members, partition, row);

        let mut fallbacks_in_region = vec![0_u8; row.len()];
        let mut listed_in_zone = vec![0_u8; self.zones.len()];
        for &replica in row {
            listed_in_zone[zone_of(replica)] += 1;
        }

        while list.len() < PREFERENCE_LIST_MAX {
            let best = candidates.iter().enumerate().min_by_key(|(_, candidate)| {
                let region_rank = (fallbacks_in_region[candidate.region], candidate.region);
                (region_rank, listed_in_zone[zone_of(candidate.node)], Reverse(candidate.score))
            });
            let Some((index, _)) = best else { break };

            let fallback = candidates.swap_remove(index);
            fallbacks_in_region[fallback.region] += 1;
            listed_in_zone[zone_of(fallback.node)] += 1;
            list.push(fallback.node);
        }

        list.iter().map(|&node| members[usize::from(node)].id).collect()
    }
}

/// A member that can be a fallback of a partition.
struct FallbackCandidate {
    node: u16,
    /// The member's region, identified by the first slot that the region has in the row.
    region: usize,
    /// A hash of the node and the partition. This is rendezvous hashing (Thaler and Ravishankar, 1998), with which a
    /// change of members moves few fallbacks.
    score: u64,
}

/// The members that are not replicas of the partition, but are in a region that has one.
fn fallback_candidates(members: &[Member], partition: usize, row: &Replicas) -> Vec<FallbackCandidate> {
    let region_name = |node: u16| region_of(&members[usize::from(node)].zone);

    let mut candidates = Vec::with_capacity(members.len());
    for node in 0..members.len() as u16 {
        if row.contains(&node) {
            continue;
        }
        let Some(region) = row.iter().position(|&replica| region_name(replica) == region_name(node)) else { continue };

        let node_hash = xxh3_64_with_seed(&members[usize::from(node)].id.0.to_be_bytes(), 0);
        // `Random::nth` is the n-th number drawn from a seed, so it serves as a hash of the node and the partition.
        let score = Random::nth(node_hash, partition as u64 + 1);
        candidates.push(FallbackCandidate { node, region, score });
    }
    candidates
}

/// For each member, the index of its zone in the sorted zone names.
pub(crate) fn zone_indexes(members: &[Member]) -> Vec<usize> {
    let mut names: Vec<&str> = members.iter().map(|member| member.zone.as_str()).collect();
    names.sort_unstable();
    names.dedup();

    members.iter().map(|member| names.partition_point(|&zone| zone < member.zone.as_str())).collect()
}
