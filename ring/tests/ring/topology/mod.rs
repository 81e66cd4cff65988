//! Tests of the topology: the invariants T1 to T12.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

mod changes;
mod joins;
mod phases;
mod recovery;
mod regions;
mod resizes;
mod sequences;
mod stored;
mod world;

use std::collections::BTreeSet;

use crate::common::{n, node, q};
use rondo_ring::topology::{PartitionCopied, Role, TopologyFacts};
use rondo_ring::{Phase, Topology, TopologyMember};

/// A member with the name `n` and its number.
fn member(number: usize, zone: &str) -> TopologyMember {
    TopologyMember { id: node(number), name: format!("n{number}"), zone: zone.into(), weight: 1, role: Role::Normal }
}

/// A cluster of equal members in one zone, with N = 3.
fn cluster(members: usize, partitions: u16) -> Topology {
    let members = (0..members).map(|number| member(number, "here")).collect();
    Topology::bootstrap(members, q(partitions), n(3)).unwrap()
}

/// Facts in which every member has done everything that the topology asks for.
fn all_done(topology: &Topology) -> TopologyFacts {
    let copied = |partition| {
        let since = topology.placement(partition, n(1)).since;
        topology.handovers(partition).into_iter().map(move |h| PartitionCopied {
            receiver: h.receiver,
            partition,
            since,
        })
    };
    TopologyFacts {
        installed: topology.members().iter().map(|m| (m.id, topology.epoch())).collect(),
        complete: crate::common::partitions(topology.current()).flat_map(copied).collect(),
        ..TopologyFacts::default()
    }
}

/// Lets all moves end, and returns all topologies on the way.
fn settle(topology: Topology) -> Vec<Topology> {
    let next = |now: &Topology| now.advance(&all_done(now));
    let all: Vec<Topology> = std::iter::successors(Some(topology), next).take(1_000).collect();
    assert!(all.len() < 1_000 && all[all.len() - 1].next().is_none(), "T6: the moves do not end");
    all
}

/// The partitions that are in this phase.
fn in_phase(topology: &Topology, phase: Phase) -> BTreeSet<u16> {
    let partitions = crate::common::partitions(topology.current());
    partitions.filter(|p| topology.placement(*p, n(1)).phase == phase).map(|p| p.0).collect()
}
