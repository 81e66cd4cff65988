//! Predicts where new nodes would help. The health checks use it to advise operators, and pods use it for autoscaling.
//!
//! A partition's replicas are spread over the zones whatever their sizes. With N = 3 and three zones, each zone stores
//! every key once. If the zones have 1, 2 and 2 equal nodes, the single node stores all keys and the others half of
//! them, although 3/5 each would be fair. A new node in one of the larger zones takes nothing from the single node.
//!
//! All functions are about one region, or a cluster without regions. `replicas` is the number of replicas that a key
//! has there.
//!
//! A member's *weight* is the relative amount of data that it is meant to store, and its *share* is the fraction of all
//! keys that it does store.

use std::collections::BTreeMap;

use crate::ids::{NodeId, ReplicationFactor};
use crate::layout::Member;
use crate::share::{ROUNDING_TOLERANCE, ZoneRules, shares};

/// Zones are uneven if a member stores more than this multiple of its fair share. The margin lets large zones differ by
/// a node.
const OVERLOAD_MAX: f64 = 1.15;

/// The number of new nodes that are suggested at a time.
const ADDITIONS_MAX: usize = 12;

/// A member that stores too much because its zone is too small.
#[derive(Clone, Debug, PartialEq)]
pub struct Overload {
    /// The member.
    pub member: Member,
    /// The fraction of all keys that it stores.
    pub share: f64,
    /// The fraction that it would store if only the weights counted.
    pub fair_share: f64,
}

/// Finds an overloaded member, in the zone with the least total weight that has one. `None` if the zones are even
/// enough.
pub fn overload(members: &[Member], replicas: usize) -> Option<Overload> {
    let shares = key_shares(members, replicas);

    // If all members were in one zone, only their weights would count.
    let in_one_zone = Vec::from_iter(members.iter().map(|member| Member { zone: String::new(), ..*member }));
    let fair_shares = key_shares(&in_one_zone, replicas);

    let weights = zone_weights(members);
    let overloaded = (0..members.len()).filter(|&index| shares[index] > OVERLOAD_MAX * fair_shares[index]);
    let index = overloaded.min_by_key(|&index| weights[members[index].zone.as_str()])?;

    Some(Overload { member: members[index].clone(), share: shares[index], fair_share: fair_shares[index] })
}

/// Suggests the new nodes that make the zones even, or the first twelve of them. Returns how many nodes to add for each
/// pair of zone and weight.
pub fn additions(members: &[Member], replicas: usize) -> BTreeMap<(String, u32), usize> {
    let mut members = members.to_vec();
    let mut added = BTreeMap::new();

    for _ in 0..ADDITIONS_MAX {
        let Some(Overload { member, .. }) = overload(&members, replicas) else { break };

        // The new node is like the overloaded one, but no heavier than what its zone lacks. A heavier node would only
        // make the other zones too small.
        let weight = match missing_weight(&members, &member.zone) {
            Some(missing) => missing.min(member.weight),
            None => member.weight,
        };

        *added.entry((member.zone.clone(), weight)).or_default() += 1;
        members.push(Member { weight, ..member });
    }
    added
}

/// How many nodes with the same zone and weight must join before `members[index]` stores less.
///
/// One is not always enough. The first new nodes may only take replicas from other zones, or add the replicas that a
/// cluster with fewer than N members lacks. If no number up to the largest N helps, the result is 1.
pub fn nodes_to_relieve(members: &[Member], index: usize, replicas: usize) -> usize {
    let share_before = key_shares(members, replicas)[index];

    let mut grown = members.to_vec();
    for added in 1..=usize::from(ReplicationFactor::MAX) {
        grown.push(members[index].clone());
        if key_shares(&grown, replicas)[index] < share_before - ROUNDING_TOLERANCE {
            return added;
        }
    }
    1
}

/// Whether all zones should get a new node at the same time, because a single new node can be useless.
///
/// This adds equal nodes to the zones in turn, and returns true if one of them does not relieve the busiest member.
/// With N = 3 and three zones of one node, for example, a fourth node takes nothing from the other two zones.
pub fn must_grow_together(zones: usize, replicas: usize) -> bool {
    let busiest = |nodes: usize| largest_key_share(nodes, zones, replicas);
    let next_node_is_useless = |nodes: usize| busiest(nodes + 1) > busiest(nodes) - ROUNDING_TOLERANCE;

    // Small zones differ the most. So it is enough to start with the smallest cluster, and add one node to each zone.
    (replicas..replicas + zones).any(next_node_is_useless)
}

/// The fraction of all keys that the busiest node stores, if equal nodes are assigned to the zones in turn.
fn largest_key_share(nodes: usize, zones: usize, replicas: usize) -> f64 {
    let member = |node: usize| Member { id: NodeId(node as u128), zone: (node % zones).to_string(), weight: 1 };
    let members = Vec::from_iter((0..nodes).map(member));
    key_shares(&members, replicas).into_iter().fold(0.0, f64::max)
}

/// The fraction of all keys that each member stores.
fn key_shares(members: &[Member], replicas: usize) -> Vec<f64> {
    // The rules say how many of a partition's replicas each zone may have.
    let rules = ZoneRules::new(members, replicas.min(members.len()));

    // `shares` counts partitions. For a ring of 1 partition, its unrounded results are thus fractions of all keys.
    shares(members, &rules, 1).iter().map(|share| share.exact).collect()
}

/// How much lighter a zone is than the heaviest one. `None` if no zone is heavier.
fn missing_weight(members: &[Member], zone: &str) -> Option<u32> {
    let weights = zone_weights(members);
    let heaviest = weights.values().max()?;
    let missing = heaviest - weights.get(zone)?;
    (missing > 0).then_some(missing)
}

/// The total weight of each zone's members.
fn zone_weights(members: &[Member]) -> BTreeMap<&str, u32> {
    let mut weights = BTreeMap::new();
    for member in members {
        *weights.entry(member.zone.as_str()).or_default() += member.weight;
    }
    weights
}
