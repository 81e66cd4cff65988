//! Where new nodes help. Zones limit how replicas are shared (R2, R3), so a node in one zone may take nothing from another.
//!
//! All functions are about one region, or a cluster without regions. `replicas` is the number of replicas that a key has there.

use std::collections::BTreeMap;

use crate::ids::{NodeId, ReplicationFactor};
use crate::layout::Member;
use crate::share::{ROUNDING_TOLERANCE, ZoneRules, shares};

/// Zones are uneven if a member stores more than this multiple of its fair share. Large zones may thus differ by a node.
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

/// An overloaded member, of the lightest zone that has one. `None` if the zones are even enough.
pub fn overload(members: &[Member], replicas: usize) -> Option<Overload> {
    let weights = zone_weights(members);
    let in_one_zone = Vec::from_iter(members.iter().map(|member| Member { zone: String::new(), ..*member }));
    let both = key_shares(members, replicas).into_iter().zip(key_shares(&in_one_zone, replicas));
    members
        .iter()
        .zip(both)
        .map(|(member, (share, fair_share))| Overload { member: member.clone(), share, fair_share })
        .filter(|overload| overload.share > OVERLOAD_MAX * overload.fair_share)
        .min_by_key(|overload| weights[overload.member.zone.as_str()])
}

/// The new nodes that make the zones even, or the first twelve of them: their number for each zone and weight.
pub fn additions(members: &[Member], replicas: usize) -> BTreeMap<(String, u32), usize> {
    let mut members = members.to_vec();
    let mut added = BTreeMap::new();
    for _ in 0..ADDITIONS_MAX {
        let Some(Overload { member, .. }) = overload(&members, replicas) else { break };
        // A heavier node would only make the other zones too small.
        let weight = missing_weight(&members, &member.zone).map_or(member.weight, |it| it.min(member.weight));
        *added.entry((member.zone.clone(), weight)).or_default() += 1;
        members.push(Member { weight, ..member });
    }
    added
}

/// How many nodes of its own zone and weight must join before the member with this index stores less. The first ones may only
/// take replicas from other zones, or add those that a small cluster lacks.
pub fn nodes_to_relieve(members: &[Member], index: usize, replicas: usize) -> usize {
    let before = key_shares(members, replicas)[index];
    let relieves = |count: &usize| {
        let grown = [members, &vec![members[index].clone(); *count]].concat();
        key_shares(&grown, replicas)[index] < before - ROUNDING_TOLERANCE
    };
    (1..=ReplicationFactor::MAX.into()).find(relieves).unwrap_or(1)
}

/// Whether a new node can fail to relieve the busiest one, if equal nodes are added to these zones in turn. A new node in
/// every zone always does.
pub fn must_grow_together(zones: usize, replicas: usize) -> bool {
    let member = |node: usize| Member { id: NodeId(node as u128), zone: (node % zones).to_string(), weight: 1 };
    let busiest = |nodes| key_shares(&Vec::from_iter((0..nodes).map(member)), replicas).into_iter().fold(0.0, f64::max);
    // The smaller the zones, the more they differ. So the first round shows it.
    (replicas..replicas + zones).any(|nodes| busiest(nodes + 1) > busiest(nodes) - ROUNDING_TOLERANCE)
}

/// The fraction of all keys that each member stores.
fn key_shares(members: &[Member], replicas: usize) -> Vec<f64> {
    let rules = ZoneRules::new(members, replicas.min(members.len()));
    shares(members, &rules, 1).iter().map(|share| share.exact).collect()
}

/// How much lighter a zone is than the heaviest one, if at all.
fn missing_weight(members: &[Member], zone: &str) -> Option<u32> {
    let weights = zone_weights(members);
    Some(weights.values().max()? - weights.get(zone)?).filter(|missing| *missing > 0)
}

fn zone_weights(members: &[Member]) -> BTreeMap<&str, u32> {
    let mut weights = BTreeMap::new();
    for member in members {
        *weights.entry(member.zone.as_str()).or_default() += member.weight;
    }
    weights
}
