//! Preference lists: the replicas of each partition, then its fallbacks.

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

/// The preference lists of a table.
///
/// The fallbacks of a partition are computed when they are first needed. That looks at every member, and most layouts are
/// only passed on in messages.
#[derive(Clone, Debug)]
pub(crate) struct Preferences {
    zones: Vec<usize>,
    lists: Vec<OnceLock<Box<[NodeId]>>>,
}

/// They follow from the table, so they never tell two layouts apart.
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

    /// The list of the partition with these replicas. It has up to 12 members of the replicas' regions, which take turns.
    ///
    /// Each fallback is in one of the zones that are least represented in the list so far. Among these nodes, rendezvous
    /// hashing (Thaler and Ravishankar, 1998) of node and partition decides, so a change of members moves few fallbacks.
    pub(crate) fn list(&self, members: &[Member], partition: usize, row: &Replicas) -> &[NodeId] {
        self.lists[partition].get_or_init(|| {
            let (zones, mut list) = (&self.zones, row.clone());
            let mut seen = vec![0_u8; zones.len()];
            list.iter().for_each(|&node| seen[zones[usize::from(node)]] += 1);
            let key = |node: u16| xxh3_64_with_seed(&members[usize::from(node)].id.0.to_be_bytes(), 0);
            // The first place of a region stands for it.
            let region = |node: u16| region_of(&members[usize::from(node)].zone);
            let first_place = |node: u16| row.iter().position(|&replica| region(replica) == region(node));
            let mut turns = vec![0_u8; row.len()];
            let mut rest: Vec<(u64, u16, usize)> = (0..members.len() as u16)
                .filter(|node| !row.contains(node))
                .filter_map(|node| Some((Random::nth(key(node), partition as u64 + 1), node, first_place(node)?)))
                .collect();
            while list.len() < PREFERENCE_LIST_MAX {
                let rank = |&(_, &(score, node, place)): &(usize, &(u64, u16, usize))| {
                    (turns[place], place, seen[zones[usize::from(node)]], Reverse(score))
                };
                let Some((at, &(_, node, place))) = rest.iter().enumerate().min_by_key(rank) else { break };
                rest.swap_remove(at);
                turns[place] += 1;
                seen[zones[usize::from(node)]] += 1;
                list.push(node);
            }
            list.iter().map(|&node| members[usize::from(node)].id).collect()
        })
    }
}

/// For each member, the index of its zone in the sorted zone names.
pub(crate) fn zone_indexes(members: &[Member]) -> Vec<usize> {
    let mut names: Vec<&str> = members.iter().map(|m| m.zone.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    members.iter().map(|m| names.partition_point(|&zone| zone < m.zone.as_str())).collect()
}
